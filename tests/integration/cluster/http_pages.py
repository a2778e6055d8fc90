"""Requests the HTTP pages of a member."""

import http.client
import json

from tests.support.programs.processes import Process


def get(member: Process, path: str) -> tuple[int, str]:
    return _request(member, "GET", path, None)


def post(member: Process, path: str, body: object, seconds: float = 60.0) -> tuple[int, str]:
    return _request(member, "POST", path, json.dumps(body), seconds)


def _request(member: Process, method: str, path: str, body: str | None, seconds: float = 60.0) -> tuple[int, str]:
    connection = http.client.HTTPConnection(member.endpoint, timeout=seconds)
    try:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()
