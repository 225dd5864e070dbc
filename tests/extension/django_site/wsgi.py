"""Reads the database while it loads, as many sites do. With --preload, gunicorn's master then runs the node."""

from django.core.wsgi import get_wsgi_application
from django.db import connection

application = get_wsgi_application()
connection.introspection.table_names()
connection.close()
