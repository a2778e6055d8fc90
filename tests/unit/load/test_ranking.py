"""Sorting in steps gives the same as `sorted`."""

import random

import pytest

from raftkv.load.tasks import BATCH_ITEMS, Ranking, batches, in_order

COUNT = 6000
ORDERS = {
    "random": random.Random(0).sample(range(COUNT), COUNT),
    "ascending": list(range(COUNT)),
    "descending": list(range(COUNT))[::-1],
    "round robin": sorted(range(COUNT), key=lambda number: number % 600),
}


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("limit", [0, 1, BATCH_ITEMS, 2500, COUNT, COUNT + 1])
def test_a_ranking_holds_the_first_items_and_no_others(order: str, descending: bool, limit: int) -> None:
    ranking = Ranking[int](limit=limit, descending=descending)
    held = added = 0
    for some in batches(ORDERS[order]):
        held, added = held + ranking.add(some), added + len(some)
        assert held == min(added, limit or added)
    taken = []
    while some := ranking.take(100):
        assert len(some) <= 100
        taken += some
    assert taken == sorted(range(COUNT), reverse=descending)[: limit or None]


@pytest.mark.parametrize("count", [0, 7, 8, 3000])
def test_items_come_in_order_and_in_batches(count: int) -> None:
    items = [random.Random(seed).randbytes(1) for seed in range(count)]
    steps = [some for some, _cost in in_order(items, 7)]
    assert [item for some in steps for item in some] == sorted(items)
    assert max(map(len, steps)) <= 7
