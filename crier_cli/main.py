"""The entry point of the command `crier`.  It ends quietly at Ctrl-C, whenever that comes.

So it imports next to nothing before it handles the signal.  `common/dispatch.py` runs the subcommand.
"""

import atexit
import gc
import os
import signal
import sys

GC_THRESHOLD = 100_000
"""New objects between two garbage collections.  Nearly all objects of a subcommand live until its end."""
INTERRUPTED = 128 + signal.SIGINT


def verbs() -> list[str]:
    """Return the names of all subcommands, sorted."""
    from crier_cli.common.subcommands import SUMMARIES

    return sorted(SUMMARIES)


def main(argv: list[str] | None = None) -> int:
    """Run the command line, by default that of this process, and return the exit status."""
    try:
        if argv is None:
            sys.unraisablehook = _handle_unraisable
            gc.set_threshold(GC_THRESHOLD)
            atexit.register(gc.freeze)  # spares the collections at Python's exit
        from crier_cli.common.dispatch import dispatch

        return dispatch(sys.argv[1:] if argv is None else argv)
    except BaseException as problem:
        if _is_interrupt(problem):
            return INTERRUPTED
        raise
    finally:
        if argv is None:  # Python's own shutdown would print a traceback
            signal.signal(signal.SIGINT, lambda *_: os._exit(INTERRUPTED))


def _is_interrupt(problem: BaseException | None) -> bool:
    """Return whether Ctrl-C has caused an exception.  Imports and nurseries wrap KeyboardInterrupt."""
    if problem is None:
        return False
    members = problem.exceptions if isinstance(problem, BaseExceptionGroup) else ()
    causes = (*members, problem.__cause__ or problem.__context__)
    return isinstance(problem, KeyboardInterrupt) or any(map(_is_interrupt, causes))


def _handle_unraisable(event: sys.UnraisableHookArgs) -> None:
    """Exit if Ctrl-C has hit a finalizer, where Python would print it and go on."""
    if _is_interrupt(event.exc_value):
        os._exit(INTERRUPTED)
    sys.__unraisablehook__(event)


if __name__ == "__main__":
    sys.exit(main())
