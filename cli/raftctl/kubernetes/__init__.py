"""Kubernetes objects as the API server stores them: read as YAML, and written back.

schema       the protobuf types of the built-in kinds
objects      decodes a stored value to an object
encode       encodes an object to a stored value
encryption   the API server's encryption of stored values
places       where the API server stores an object
documents    shows a stored value as a YAML document
managers     who has changed an object
manifest     an object in a form that can be applied elsewhere
rules        what the API server expects of a stored value
check        applies those rules to the writes of a command, or to stored keys
resources    what `check` reads from the cluster
yaml         YAML as kubectl prints and reads it
cbor         custom resources that are stored as CBOR
compression  compressed values
numbers      numbers with all their digits
quantity     the canonical form of quantities such as 1.5Gi

Objects have output formats of their own, because scripts read keys, revisions and base64 from `-w json`. The schema
is generated from Kubernetes' Go structs, because the published .proto files lack the JSON names and do not say which
empty fields are printed. It keeps the kinds and fields that a release drops, because stores still hold them.

`put -f` creates no objects, which would need defaults and a UID. It keeps an object's encoding, which the API servers
are known to read: those before 1.38 cannot read compressed values.
"""
