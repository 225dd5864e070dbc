"""Runs Django's commands on the site in django_site."""

import json
import os
import subprocess
import sys

from support import ROOT


def database(name, **options):
    return {"ENGINE": "libdqlitepy.django", "NAME": name, "OPTIONS": options}


def environment(default, **others):
    folders = [ROOT / "bindings/python", ROOT / "tests/extension/django_site", os.environ.get("PYTHONPATH")]
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(str(folder) for folder in folders if folder),
        "DJANGO_SETTINGS_MODULE": "settings",
        "SITE_DATABASES": json.dumps({"default": default, **others}, default=str),
    }


def manage(env, *arguments, succeeds=True):
    """Returns the command's output."""
    command = [sys.executable, "-m", "django", *arguments]
    done = subprocess.run(command, env=env, input="", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
    assert (done.returncode == 0) == succeeds, done.stdout
    return done.stdout
