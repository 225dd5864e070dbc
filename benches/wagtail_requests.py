"""Runs in the site of wagtail_site.py. For each line of its input, it makes each kind of request once, and prints the times."""

import json
import sys
import time
import uuid
from typing import Any

import django
from django.contrib.auth import get_user_model
from django.db import connection
from django.test import Client

ACCOUNT = {"username": "boss", "password": "only for the benchmark"}


def timed(status: int, method: Any, *arguments: object) -> tuple[float, int]:
    """Returns the seconds of a request, and the number of its statements."""
    statements = []

    def count(execute: Any, sql: str, *rest: object) -> Any:
        statements.append(sql)
        return execute(sql, *rest)

    began = time.perf_counter()
    with connection.execute_wrapper(count):
        response = method(*arguments)
    # A server does this after each request, but Django's test client does not.
    connection.close_if_unusable_or_obsolete()
    assert response.status_code == status, (arguments, response)
    return time.perf_counter() - began, len(statements)


def main() -> None:
    django.setup()
    users, client = get_user_model().objects, Client()
    if not users.exists():
        users.create_superuser(**ACCOUNT)
    for _ in sys.stdin:
        client.cookies.clear()
        name = uuid.uuid4().hex
        page = {"title": name, "slug": name, "action-publish": "1"}
        times = {
            "show a page": timed(200, client.get, "/"),
            "log in": timed(302, client.post, "/admin/login/", ACCOUNT),
            "open the editor": timed(200, client.get, "/admin/pages/3/edit/"),
            "publish a page": timed(302, client.post, "/admin/pages/add/home/homepage/3/", page),
        }
        print(json.dumps(times), flush=True)


if __name__ == "__main__":
    main()
