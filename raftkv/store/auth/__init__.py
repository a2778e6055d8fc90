"""Authentication and authorization: the replicated store of users and roles, and the checks based on it.

- `store`: users and roles, changed only by applying log entries.
- `permissions`: the merged permissions of one user.
- `authorizer`: checks requests against them.
- `passwords`, `tokens`: how callers authenticate.
"""

from raftkv.protocol.caller import Caller
from raftkv.store.auth.permissions import MEMBER, Permissions
from raftkv.store.auth.store import AuthStore, import_auth, stored_auth

__all__ = ["MEMBER", "AuthStore", "Caller", "Permissions", "import_auth", "stored_auth"]
