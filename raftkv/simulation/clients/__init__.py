"""The simulated clients and the simulated operator."""
