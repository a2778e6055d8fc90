"""Simulated deployments: members with the shipped settings, and an operator who makes mistakes.

Unlike a `SimulatedCluster`, a deployment has several histories, and machines with equal member IDs. Its checks
therefore rely on what clients and operators see, and not on a single committed log.

    profiles     the settings of the chart, the unit, Compose and `raftkv.embed`
    datacenter   the machines, their network and their archive, crashes, and the service manager
    service      the members of one history, their client, and its checks
    runbooks     the correct procedures: install, resize and replace
    scenarios    what happens to a deployment, including the mistakes
"""
