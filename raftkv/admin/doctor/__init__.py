"""Read-only diagnosis of a raftkv or etcd cluster, for `raftctl doctor` and the console.

facts     the observations, as plain data
gather    collects the facts; `pages` fetches /metrics, /readyz and certificates for it, `tls_reports` what members
          report of their certificates, and `folders` reads the client's own files
histories sets members of other histories apart, and reports them
rules     turns facts into a report without I/O, using `availability`, `repairs`, `data`, `speed`, `network`,
          `certificates`, `copies` and `backups` (with its table `backup_problems`)
culprits  adds the client that causes a load to the findings about it
report    the findings, and the measurements of each member
remedies  all the advice that a finding can give; `suggestions` has the commands that several rules share

See docs/runbook.md#doctor.
"""
