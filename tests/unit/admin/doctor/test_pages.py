"""The metrics that `raftctl doctor` reads."""

import pytest

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.server.monitoring.metrics import counter


def test_labels_are_unescaped_and_counters_keep_their_names() -> None:
    labels = {"url": 'file:///a "b"}, \\n\n\r\u2028c'}
    assert MetricsPage(counter("failures", "Help.", [(labels, 2)])).samples("failures") == [(labels, 2.0)]


@pytest.mark.parametrize(
    "text", ["", "404 page not found\n", "<html>\n<p>Bad Gateway</p>", '{"error": 1}', 'a 1\nb{c="', "a{"]
)
def test_another_page_is_empty(text: str) -> None:
    assert not MetricsPage(text)
