"""Elects the one controller that may write.

- One controller is the leader and writes (`allocator/leader/election.py`).  A controller that loses the Lease
  stops writing before another one can start (`allocator/leader/fence.py`).  Its process continues and is a
  candidate again (`allocator/term.py`).
- MetalLB's controller does not use the Lease, so ours pauses while its pod exists
  (`allocator/leader/rivals.py`).
- If an API server dies, the leader reaches another one before its Lease expires, because the kernel closes
  connections after 3 s without a packet.
"""
