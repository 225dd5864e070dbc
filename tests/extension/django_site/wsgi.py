"""Connects while it loads, so that each host has a node. With --preload, gunicorn's master then runs the node."""

from django.core.wsgi import get_wsgi_application
from django.db import connection

application = get_wsgi_application()
connection.ensure_connection()
connection.close()
