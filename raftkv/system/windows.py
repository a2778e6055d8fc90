"""The calls of Windows that Python lacks. Only the other modules of this package use them."""

import sys

if sys.platform == "win32":
    import ctypes
    import errno
    import msvcrt
    import os
    import re
    import struct
    import subprocess
    from collections.abc import Sequence
    from ctypes.wintypes import DWORD, HANDLE

    _GENERIC_READ, _GENERIC_WRITE = 1 << 31, 1 << 30
    _SHARE_READ_WRITE_DELETE = 7
    _DISPOSITIONS = {os.O_CREAT | os.O_TRUNC: 2, 0: 3, os.O_CREAT: 4}
    """CREATE_ALWAYS, OPEN_EXISTING and OPEN_ALWAYS, by the flags of `os.open`."""
    _BACKUP_SEMANTICS = 1 << 25
    """The flag that lets CreateFileW open a directory."""
    _END_OF_FILE_INFO = 6
    _FAIL_IMMEDIATELY, _EXCLUSIVE_LOCK = 1, 2
    _ERROR_LOCK_VIOLATION, _ERROR_HANDLE_EOF = 33, 38
    _LOCKED_OFFSET = 1 << 62
    """Position of the byte that stands for the whole file. Locking real bytes would keep others from copying them."""
    _BATCH_SUFFIXES = (".bat", ".cmd")

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateFileW.restype = ctypes.c_ssize_t

    def _call(name: str, fd: int, *arguments: object, expected_error: int | None = None) -> bool:
        """Call a function with the handle of `fd`. Return False after `expected_error`, and raise any other error."""
        if getattr(_kernel, name)(HANDLE(msvcrt.get_osfhandle(fd)), *arguments):
            return True
        if (code := ctypes.get_last_error()) != expected_error:
            raise ctypes.WinError(code)
        return False

    def _overlapped(offset: int) -> object:
        return ctypes.create_string_buffer(struct.pack("PPQP", 0, 0, offset, 0))

    def open_file(path: str, flags: int) -> int:
        """Open a file or a directory in binary mode, so that it can still be renamed and removed."""
        access = DWORD(_GENERIC_READ | (_GENERIC_WRITE if flags & (os.O_WRONLY | os.O_RDWR) else 0))
        disposition = _DISPOSITIONS[flags & (os.O_CREAT | os.O_TRUNC | os.O_EXCL)]
        handle = _kernel.CreateFileW(path, access, _SHARE_READ_WRITE_DELETE, None, disposition, _BACKUP_SEMANTICS, None)
        if handle == -1:
            code = ctypes.get_last_error()
            raise OSError(None, ctypes.FormatError(code).rstrip("."), path, code)
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT | flags & os.O_APPEND)

    def read_at(fd: int, length: int, offset: int) -> bytes:
        """Read like pread(2), but move the file's position."""
        buffer, count = ctypes.create_string_buffer(length), DWORD()
        arguments = buffer, DWORD(length), ctypes.byref(count), _overlapped(offset)
        _call("ReadFile", fd, *arguments, expected_error=_ERROR_HANDLE_EOF)
        return ctypes.string_at(buffer, count.value)

    def write_at(fd: int, data: bytes, offset: int) -> int:
        """Write like pwrite(2), but move the file's position."""
        count = DWORD()
        _call("WriteFile", fd, data, DWORD(len(data)), ctypes.byref(count), _overlapped(offset))
        return count.value

    def extend(fd: int, size: int) -> None:
        """Extend a file to `size` bytes. `os.ftruncate` would write zeros at a position that any reader can move."""
        if size > os.fstat(fd).st_size:
            _call("SetFileInformationByHandle", fd, _END_OF_FILE_INFO, ctypes.byref(ctypes.c_int64(size)), 8)

    def lock(fd: int, *, shared: bool) -> None:
        """Lock a file like flock(2) with LOCK_NB."""
        flags = _FAIL_IMMEDIATELY | (0 if shared else _EXCLUSIVE_LOCK)
        place = _overlapped(_LOCKED_OFFSET)
        if not _call("LockFileEx", fd, flags, 0, 1, 0, place, expected_error=_ERROR_LOCK_VIOLATION):
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    def command_line(command: Sequence[str]) -> str:
        """Return the line that runs a program or a batch file from PATH. Windows itself looks only for `.exe` files.

        Raises:
            OSError: there is no such program, or cmd.exe would interpret a part of an argument.
        """
        words = [_find_program(command[0]), *command[1:]]
        if not words[0].lower().endswith(_BATCH_SUFFIXES):
            return subprocess.list2cmdline(words)
        return f'"{_system_program("cmd")}" /d /v:off /s /c "{" ".join(map(_quote_for_batch, words))}"'

    def _find_program(name: str) -> str:
        # npm, for example, has a script for Unix without a suffix beside npm.cmd.
        suffixes = [""] * bool(os.path.splitext(name)[1]) + [".com", ".exe", *_BATCH_SUFFIXES]
        for directory in [""] if os.path.dirname(name) else filter(None, os.get_exec_path()):
            for suffix in suffixes:
                # `abspath` also drops trailing dots and spaces, which would hide the suffix of a batch file.
                if os.path.isfile(path := os.path.abspath(os.path.join(directory.strip('"'), name + suffix))):
                    return path
        raise OSError(errno.ENOEXEC, "command not found")

    def _quote_for_batch(word: str) -> str:
        if found := re.search(r'["%\r\n]', word):
            problem = (
                f"cmd.exe would interpret the {found[0]!r} in this command: pass that value in an environment variable"
            )
            raise OSError(errno.EINVAL, problem)
        if re.fullmatch(r"[\w./:\\-]+", word):
            return word
        # A program that gets the word from the batch file would take a backslash before the quote for an escape.
        return '"' + re.sub(r"\\+$", r"\g<0>\g<0>", word) + '"'

    def kill_tree(pid: int) -> None:
        """Kill a process and its descendants, as far as that is permitted."""
        subprocess.run([_system_program("taskkill"), "/f", "/t", "/pid", str(pid)], capture_output=True, check=False)

    def _system_program(name: str) -> str:
        return os.path.join(os.environ["SYSTEMROOT"], "System32", f"{name}.exe")
