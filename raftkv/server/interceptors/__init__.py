"""What every call passes before and after its handler.

- `audit`, `call_checks`: the two interceptors, in the order in which a call passes them.
- `access`: enforces what each RPC requires of its caller.
- `fail_closed`: refuses all but root while authentication is off.
- `drain`: moves clients to other members, except for the calls that need no quorum.
- `audit_fields`, `audit_log`, `peer_audit`: what the audit log records, its file, and its hook in the peer port.
- `call_ends`: keeps `samples` of calls as they end, and logs slow ones. `request_keys` finds their keys.
"""
