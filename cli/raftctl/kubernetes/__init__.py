"""Kubernetes objects as the API server stores them: read as YAML, and written back.

schema       the protobuf types of the built-in kinds
objects      decodes a stored value to an object
documents    shows a stored value as a YAML document
encode       encodes an object to a stored value
edit         `put --filename`, which writes an edited object back
yaml         YAML as kubectl prints and reads it
cbor         custom resources that are stored as CBOR
compression  compressed values
quantity     the canonical form of quantities such as 1.5Gi
"""
