"""A database backend for Django: its SQLite backend on a replicated database (docs/using/django.md)."""
