"""One agent of NIXL with a registered buffer. It finds etcd in $NIXL_ETCD_ENDPOINTS.

NIXL calls etcd in a background thread, and only logs errors. So these functions return before they take effect.
"""

import ctypes
import time

from nixl_cu12 import nixl_agent

_SIZE = 64
_buffer = ctypes.create_string_buffer(_SIZE)
_agent: nixl_agent


def start(name: str, content: str) -> str:
    """Create the agent, and return the address of its buffer in hexadecimal."""
    global _agent
    _buffer.value = content.encode()
    _agent = nixl_agent(name)
    _agent.register_memory([(ctypes.addressof(_buffer), _SIZE, 0, "")], "DRAM")
    return hex(ctypes.addressof(_buffer))


def publish() -> None:
    _agent.send_local_metadata()


def withdraw() -> None:
    _agent.invalidate_local_metadata()


def fetch(peer: str) -> None:
    """Load the metadata of a peer, and then watch for its withdrawal."""
    _agent.fetch_remote_metadata(peer)


def knows(peer: str) -> bool:
    return bool(_agent.check_remote_metadata(peer))


def read(peer: str, address: str) -> str:
    """Copy the buffer of a peer into this agent's buffer, and return its content."""
    local = _agent.get_xfer_descs([(ctypes.addressof(_buffer), _SIZE, 0)], "DRAM")
    remote = _agent.get_xfer_descs([(int(address, 16), _SIZE, 0)], "DRAM")
    transfer = _agent.initialize_xfer("READ", local, remote, peer)
    state = _agent.transfer(transfer)
    while state == "PROC":
        time.sleep(0.01)
        state = _agent.check_xfer_state(transfer)
    assert state == "DONE", state
    transfer.release()
    return _buffer.value.decode()
