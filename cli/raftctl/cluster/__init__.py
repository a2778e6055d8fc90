"""`raftctl cluster` generates the settings and certificates of a secure cluster (docs/decisions/0048).

access      an application's user and role, in the running cluster
recovery    a new directory from a member's folder
comparison  what the directory lacks of the members' state, and the reverse
survey      asks the members which CAs, revocations and certificates they use
directory   the operator's directory, and the folders in it
inventory   the record of members, users and issued certificates
members     a member's address, and its configuration file
authority   a CA, which signs certificates and revocation lists
"""
