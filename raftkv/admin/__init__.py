"""What operators use to inspect a cluster or a data directory. No member imports this package.

doctor    diagnoses a running cluster (`raftctl doctor`)
top       ranks the clients of all members by their load (`raftctl top`)
browse    lists keys as folders, adds up their sizes, and finds their history (`raftctl ls`, `du` and `history`)
console   a browser UI for any etcd v3 cluster (`raftctl console`)
salvage   saves what is intact in a damaged data directory (`raftctl snapshot salvage`)
commands  `raftkv check` and `raftkv wal`
relays    finds a way to members whose client URLs work only on their own machines
wording   formats numbers, lists and keys
"""
