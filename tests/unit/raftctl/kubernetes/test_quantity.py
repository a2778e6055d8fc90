"""Quantities have the canonical form that `resource.Quantity` of Kubernetes 1.37 prints."""

import pytest

from raftctl.kubernetes.quantity import canonical

SAME = [
    "0",
    "1.500",
    "12500m",
    "100n",
    "-5",
    "+5",
    "1023Ki",
    "1024",
    "2Ei",
    "1E",
    "1e-3",
    "100Mi",
    "0012Ki",
    "999999999999999999999",
    "1e30",
    "1M",
    "1500M",
]
CHANGED = {
    "00": "0",
    "0.5": "500m",
    "-0.5": "-500m",
    "1000m": "1",
    "1000000": "1M",
    "5e2": "500",
    "E2": "0",
    "0.0000000001": "1n",
    "1024Ki": "1Mi",
    "1.5Gi": "1536Mi",
    "1.1Ki": "1126400m",
    "8Ei": "9223372036854775807",
    "1000E": "1",
}


def test_the_canonical_form_matches_kubernetes() -> None:
    assert {text: canonical(text) for text in (*SAME, *CHANGED)} == dict(zip(SAME, SAME, strict=True)) | CHANGED


@pytest.mark.parametrize("text", ["", "x", "1x", "1KiB", "1.2.3", "1e-", "1e999999999"])
def test_invalid_quantities_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="quantity"):
        canonical(text)
