"""Connections and cursors: what both drivers share, and each one's way of waiting."""
