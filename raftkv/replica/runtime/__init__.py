"""What all components of a replica share: threads, scheduling, timing and fail-stop.

Scheduling:
    wakeup              merges the requests to run the Ready loop, or another callback
    conditions          lets tasks wait until a condition holds
    background          runs blocking jobs in threads
    read_scheduler      spreads large reads over event loop iterations

Failures and measurements:
    fail_stop           stops the replica at its first unexpected error
    failures            explains such errors to the operator
    disk_monitor        detects a stalled disk
    timings             histograms, and the count of slow requests

Types:
    protocols           the narrow interfaces through which components call each other
"""
