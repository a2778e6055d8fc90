"""When the client logs in."""

import asyncio
import math
from collections.abc import Awaitable, Callable

import pytest

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.login import AsyncLogin
from raftkv.client.errors import ClientError, classify


def refused(kind: type[errors.EtcdError]) -> ClientError:
    return classify(kind.CODE, kind.TEXT, repeatable=False)


def scripted(*answers: str | ClientError) -> tuple[list[int], Callable[[], Awaitable[str]]]:
    """Return a list with an item for each login, and a login function with these results."""
    logins: list[int] = []

    async def log_in() -> str:
        logins.append(len(logins))
        await asyncio.sleep(0)
        answer = answers[logins[-1]]
        if isinstance(answer, ClientError):
            raise answer
        return answer

    return logins, log_in


def test_a_client_without_a_user_has_no_token() -> None:
    login = AsyncLogin("")
    assert login.token == ""
    assert not login.rejected("", refused(errors.UserEmpty))
    assert rpcs.STATUS.metadata("") == ()


async def test_concurrent_calls_share_one_login() -> None:
    logins, log_in = scripted("t")
    login = AsyncLogin("u")
    assert await asyncio.gather(*(login.renew(log_in, math.inf) for _ in range(5))) == ["t"] * 5
    assert len(logins) == 1


@pytest.mark.parametrize("kind", [errors.InvalidAuthToken, errors.AuthOldRevision, errors.UserEmpty])
async def test_a_rejected_token_is_replaced_once(kind: type[errors.EtcdError]) -> None:
    logins, log_in = scripted("first", "second")
    login = AsyncLogin("u")
    first = await login.renew(log_in, math.inf)
    assert login.rejected(first, refused(kind))
    assert await login.renew(log_in, math.inf) == "second"
    # A call that was sent with the first token before that.
    assert login.rejected(first, refused(kind))
    assert await login.renew(log_in, math.inf) == "second"
    assert len(logins) == 2


def test_other_errors_do_not_cause_a_login() -> None:
    login = AsyncLogin("u")
    for kind in (errors.PermissionDenied, errors.AuthFailed, errors.NoLeader, errors.Timeout):
        assert not login.rejected("t", refused(kind))


async def test_there_is_no_token_until_authentication_is_enabled() -> None:
    logins, log_in = scripted(refused(errors.AuthNotEnabled), "t")
    login = AsyncLogin("u")
    assert await login.renew(log_in, math.inf) == ""
    assert await login.renew(log_in, math.inf) == ""
    assert login.rejected("", refused(errors.UserEmpty))
    assert await login.renew(log_in, math.inf) == "t"
    assert len(logins) == 2


async def test_a_failed_login_is_repeated_by_the_next_call() -> None:
    logins, log_in = scripted(refused(errors.AuthFailed), "t")
    login = AsyncLogin("u")
    with pytest.raises(errors.AuthFailed):
        await login.renew(log_in, math.inf)
    assert await login.renew(log_in, math.inf) == "t"
    assert len(logins) == 2
