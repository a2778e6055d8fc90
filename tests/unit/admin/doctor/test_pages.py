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


def test_all_forms_of_a_value_are_read_and_a_malformed_label_spoils_only_its_metric():
    page = MetricsPage('# TYPE a gauge\na{n="1"} 1.5e+09\r\na{n="2"} -Inf 17\n\nb{n=1} 1\nc:d 0\n')
    assert page.samples("a") == [({"n": "1"}, 1.5e9), ({"n": "2"}, float("-inf"))]
    assert (page.samples("b"), page.samples("c:d"), page.samples("e")) == ([], [({}, 0.0)], [])
