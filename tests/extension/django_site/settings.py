"""A small site for the tests of the Django backend. The environment has its DATABASES as JSON."""

import json
import os

DATABASES = json.loads(os.environ["SITE_DATABASES"])
INSTALLED_APPS = ["notes"]
ROOT_URLCONF = "notes.views"
ALLOWED_HOSTS = ["*"]
SECRET_KEY = "only for tests"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}
