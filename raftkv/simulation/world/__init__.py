"""The simulated world: time, disks, the network, and machines that run the production code."""
