"""Hides what Python on Windows lacks. A test runs this file's text before its own program.

The lists name what Windows has, so a Unix function is hidden even if nobody has thought of it.
"""

import errno
import importlib
import re
import sys
from unittest.mock import Mock

# These choose their Unix variant by the platform's name, so they are imported first.
CHOOSE_BY_NAME = (
    "asyncio concurrent.futures.thread ctypes random shutil ssl subprocess tempfile uuid"
)
MISSING_MODULES = """
    crypt curses fcntl grp nis posix pty pwd readline resource spwd syslog termios tty uvloop
"""
AVAILABLE = {
    "os": """
        [FRWX]_OK EX_OK O_(APPEND|CREAT|EXCL|RDONLY|RDWR|TRUNC|WRONLY) P_(NO)?WAITO? TMP_MAX
        SEEK_(CUR|END|SET) DirEntry PathLike GenericAlias (Mutable)?Mapping abc st sys
        (alt|ext|line|path)?sep (cur|par|ch|list|mk|rm|scan)dir (make|remove)dirs abort access chmod
        close(range)? cpu_count defpath device_encoding devnull dup2? environ error exec[lv]p?e?
        fdopen fs(decode|encode|path|ync) [fl]?stat f?truncate get_exec_path [gs]et_inheritable
        get_terminal_size getcwdb? (get|put|unset)env getlogin getp?pid isatty kill lseek name
        (read|sym|un)?link p?open path pipe read remove renames? replace spawn[lv]e? strerror
        (stat|statvfs|times|uname)_result supports_.* system terminal_size times umask urandom utime
        waitpid waitstatus_to_exitcode walk write
    """,
    "time": """
        (monotonic|perf_counter|process_time|thread_time|time)(_ns)? (alt|time)zone daylight tzname
        (asc|c|gm|local|mk|strf|strp|struct_)time get_clock_info sleep
    """,
    "signal": """
        SIG(ABRT|FPE|ILL|INT|SEGV|TERM|_DFL|_IGN) NSIG Handlers Signals default_int_handler
        (get|raise_|str)?signal set_wakeup_fd valid_signals
    """,
    "select": "error select",
    "socket": """
        (?!sethostname)[a-z].* [A-Z][a-z].* AF_(INET6?|UNSPEC) (AI|EAI|IPPROTO|NI|SHUT)_.* SOMAXCONN
        E(AGAIN|BADF|WOULDBLOCK) IPV6_V6ONLY MSG_(OOB|PEEK|WAITALL) SOCK_(DGRAM|RAW|STREAM)
        SOL_(IP|SOCKET|TCP) SO_(ERROR|KEEPALIVE|LINGER|RCVBUF|REUSEADDR|SNDBUF|TYPE)
        TCP_(KEEPCNT|KEEPIDLE|KEEPINTVL|MAXSEG|NODELAY)
    """,
}


def hide_unix():
    for name in CHOOSE_BY_NAME.split():
        importlib.import_module(name)
    socket, selectors = sys.modules["socket"], sys.modules["selectors"]
    socket.socketpair.__defaults__ = socket.AF_UNIX, socket.SOCK_STREAM, 0  # Windows emulates it
    selectors.DefaultSelector = selectors.SelectSelector
    sys.modules["shutil"]._use_fd_functions = False
    for name, patterns in AVAILABLE.items():
        module, available = sys.modules[name], re.compile("|".join(["_.*", *patterns.split()]))
        for attribute in dir(module):
            if not available.fullmatch(attribute):
                delattr(module, attribute)
    sys.modules.update(dict.fromkeys(MISSING_MODULES.split()))
    failures = [OSError(errno.EDEADLK, "still locked")]

    def locking(*_):
        if failures:
            raise failures.pop()

    sys.modules["msvcrt"] = Mock(locking=Mock(side_effect=locking))


if __name__ == "__main__":
    hide_unix()
