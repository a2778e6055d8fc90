"""Reading a password from the terminal or from standard input."""

import sys
from getpass import GetPassWarning, getpass
from warnings import catch_warnings, simplefilter

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftkv.system import terminal
from raftkv.system.text import InputError, TooLong, decode, read_line

PASSWORD_BYTES = 64 << 10
"""Maximum size of a password on standard input, with the empty lines before it."""


def ask_password(prompt: str) -> str:
    """Read a password from the terminal without echo or, if there is none, with `read_password`.

    Raises:
        Failure: the password is too long, or not in UTF-8.
    """
    prompt = terminal.one_line(prompt)
    with catch_warnings():
        # getpass warns before it reads standard input, which it would do without a limit.
        simplefilter("error", GetPassWarning)
        try:
            return getpass(prompt)
        except EOFError:
            return ""
        except UnicodeDecodeError as error:
            raise Failure("the password is not in the encoding UTF-8: set the terminal to it", BAD_ARGUMENTS) from error
        except GetPassWarning:
            print(prompt, file=sys.stderr)
    return read_password()


def read_password() -> str:
    """Return the next line of standard input that is not empty, or nothing at its end.

    Raises:
        Failure: the password is too long, or not in UTF-8.
    """
    source, size = "the password on standard input", 0
    try:
        while line := read_line(sys.stdin.buffer, source, PASSWORD_BYTES):
            if (size := size + len(line)) > PASSWORD_BYTES:
                raise TooLong(source, PASSWORD_BYTES)
            if password := decode(line, source).rstrip("\r\n"):
                return password
    except InputError as error:
        raise Failure(str(error), BAD_ARGUMENTS) from error
    return ""
