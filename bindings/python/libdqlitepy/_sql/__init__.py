"""Statements and their rows: what a text does, and what the drivers ask about it."""
