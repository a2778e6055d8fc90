"""`raftctl cluster` generates the settings and certificates of a secure cluster.

Mutual TLS takes eight flags on each member, and the obvious shortcut, one CA for both ports, makes every user a member.
So the commands write ordinary configuration and PEM files, with a CA for each port, and the operator copies them.

- The CAs' keys stay with the operator. If members renewed by themselves, every removed machine could issue
  certificates. Join tokens would need a new protocol and a quorum, also for a restore.
- The files have the names of a Kubernetes TLS Secret, so a folder can become a Secret, and a Secret is a credential.
- A renewal keeps the key, so a member never sees a certificate without its key.
- The certificates of a name form one series of serial numbers. One entry revokes them all, including those that another
  copy of the directory has issued.
- The directory has no version. Commands compare it with what the members report, and need no quorum. A member that
  does not answer cannot be compared, so each one remembers its revocations. It does not remember retired CAs.
- The commands take their certificates from the directory alone. `--user` still applies, because a Unix socket takes no
  certificate.

access      an application's user and role, in the running cluster
recovery    a new directory from a member's folder
comparison  what the directory lacks of the members' state, and the reverse
survey      asks the members which CAs, revocations and certificates they use
directory   the operator's directory, and the folders in it
inventory   the record of members, users and issued certificates
members     a member's address, and its configuration file
authority   a CA, which signs certificates and revocation lists
"""
