"""Sends HTTP requests to a real program."""

import json
from contextlib import closing
from http.client import HTTPConnection

PORT = 8080


def request(host, path, body=None, **headers):
    """Returns the status, the text and the headers of the answer."""
    with closing(HTTPConnection("localhost", PORT)) as connection:
        connection.sock = host.cluster.net.dial(host.number, "127.0.0.1", PORT)
        connection.sock.settimeout(120)
        if isinstance(body, dict):
            body, headers = json.dumps(body), {"Content-Type": "application/json"}
        connection.request("GET" if body is None else "POST", path, body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode(), answer.headers
