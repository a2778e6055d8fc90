"""Checks of what clients observe against the guarantees in docs/guarantees.md.

    history          the requests of all clients, their responses, and the times of both
    model            the state that follows from the committed log
    responses        checks every response against the model and against real time
    guarantees       checks watches and leases against the model
    linearizability  checks the accesses to one key, without revisions or the log
    violation        the error that the checks raise

The simulation, `raftkv.testing` and the lab share these checks. They import only etcd's messages and errors, so that a
bug in the server cannot also be in the code that judges it.
"""
