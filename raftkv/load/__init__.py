"""What a member does under too much load: which call waits, fails or is evicted.

Memory:
    policy              the priorities, and the limits on clients with their reasons
    allocations         the rules by which a call gets memory; start here
    memory              the one count, and the loans from the reserve
    accounts            what one connection holds
    waiting             the queue in which calls take turns
    evictor             which clients lose their connections or watch streams
    connections         which connections are accepted when descriptors or memory run out

The event loop:
    tasks               divides large operations into steps with a cost
    scheduler           divides each iteration among groups of work, whose shares are at the end of `policy`
    fair_queue          lets groups of clients take turns
"""
