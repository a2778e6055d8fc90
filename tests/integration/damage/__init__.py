"""Random storage faults in real members, which must repair themselves."""
