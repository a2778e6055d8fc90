"""What a member does under too much load: which call waits, fails or is evicted.

Memory:
    policy              the fractions of the budget and the reserve, each with its derivation
    memory              the one budget, and the order in which a shortage is met
    accounts            the part of the budget that one connection holds
    waiting             how a call waits for memory
    waiting_calls       which calls may wait
    read_memory         how a read waits for the memory of its response
    connections         which connections are closed when descriptors or memory run out

The event loop:
    tasks               divides large operations into steps with a cost
    scheduler           divides each iteration among groups of work, whose shares are at the end of `policy`
    fair_queue          lets groups of clients take turns
"""
