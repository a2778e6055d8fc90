"""Runs the scenarios of a plan on all servers in turn, and collects the results."""
