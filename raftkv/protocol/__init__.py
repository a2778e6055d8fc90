"""Encodings and constants that the server and its clients share.

- `status`: gRPC status codes, and the exception that carries one.
- `caller`: the identity behind a request.
- `phases`: the times at which a call has reached each phase.
- `wire`: protobuf's wire format.
- `checksum`: CRC-32C.
- `compression`: zstd frames.
- `chunked`: large messages, kept in chunks.
- `shared`: responses that share all but their first bytes.
- `enum_names`: names of protobuf enum values.
- `prefix`: the key range of a prefix.
- `literals`: whole numbers in Go's notation, and text without control characters.
- `duration`: durations in Go's notation.
- `urls`: the URLs of members.
- `times`: points in time, as flags accept them.
- `drain`: how a member sends raftkv's client to another member.
- `overload`: how a member refuses requests at its limits.
- `tls_report`: what a member reports about its certificates, CAs and revocations.
- `cluster_version`: which operations and formats a cluster may use.
"""
