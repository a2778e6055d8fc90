"""Requests the HTTP pages of a member."""

import http.client

from tests.support.processes import Process


def get(member: Process, path: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(member.endpoint, timeout=60)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()
