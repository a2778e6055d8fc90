"""The lab's check for lost writes, at its real limits."""

from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Put
from raftkv.lab.receipts import PAGE_RECEIPTS, Receipts, receipt_key
from tests.support.programs.servers import serve

PAGES = 4
WRITES = PAGES * PAGE_RECEIPTS - 7


async def test_audits_of_bounded_size_keep_returning_to_every_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async def counted(*arguments):
        response = await call(*arguments)
        sizes.append(len(response.kvs))
        return response

    async def audit_all() -> None:
        for _ in range(PAGES):
            sizes.clear()
            await receipts.audit(client)
            assert 0 < sum(sizes) <= 2 * PAGE_RECEIPTS

    receipts, sizes = Receipts(), []
    with serve("raftkv", tmp_path) as endpoint:
        async with AsyncClient(endpoint, timeout=60, dial_timeout=60) as client:
            for first in range(0, WRITES, 128):
                await client.txn(then=[Put(receipt_key(one), "") for one in range(first, min(first + 128, WRITES))])
            for number in range(WRITES):
                receipts.add(number)
            assert receipts.checked == 0
            call = client.call
            monkeypatch.setattr(client, "call", counted)
            await audit_all()
            assert (receipts.checked, receipts.lost) == (WRITES, set())
            deleted = set()
            for numbers in ((0, WRITES - 1), (1, PAGE_RECEIPTS - 1, PAGE_RECEIPTS, WRITES - PAGE_RECEIPTS - 1)):
                for key in map(receipt_key, numbers):
                    await client.delete(key)
                    deleted.add(key)
                await audit_all()
                assert receipts.lost == deleted
