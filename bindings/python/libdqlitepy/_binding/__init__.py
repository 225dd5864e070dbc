"""Wraps the library's handles, queues and settings. Nothing here knows connections or SQL."""
