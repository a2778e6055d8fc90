"""`raftkv lab`: a real cluster with faults, in the browser (docs/testing.md#the-lab).

command     starts everything
probe       a member that reports its Raft state
cluster     the members and their links, from `raftkv.testing`
messages    the content of a Raft message
traffic     a client for each member, and the checks of their history
receipts    the check for lost writes
event_log   the events of the run, from which the page draws everything
controls    the calls behind the buttons
tour        the scenes, which `stage` runs
export      a run as one HTML file
"""
