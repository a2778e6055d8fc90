"""The logic that the asynchronous and the blocking client share.

- `settings`, `endpoints`, `tls`, `credentials`, `variables`: the configuration of a client.
- `failover`, `deadline`: where a request goes, how long it may take, and whether it is sent again.
- `channels`, `causes`: grpcio's options, and the meaning of its errors.
- `scope`: the prefix and the codec of a namespace.
- `conditions`, `operations`: the parts of a transaction.
- `paging`, `resume`: the position in a large range, and in a watch.
- `candidates`, `owners`, `view`: the state of an election, the names of a lock's holders, and the state of a mirror.
- `cluster`, `relay`: the results of administrative calls, and the call that passes them to another member.
"""
