"""The invariants that the cluster checks after every event.

safety        the safety properties of Raft
durability    what members do with entries that their disks lack; `copies` finds the members that hold an entry
replacements  when a leader may replace a member
repairs       what a repair must preserve
"""
