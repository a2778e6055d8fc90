"""Copies keys between clusters: the `lines` of an export, the `leases` of an import, and the `mirror_leases`."""
