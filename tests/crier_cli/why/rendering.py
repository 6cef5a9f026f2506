"""Returns the lines that `crier why` prints."""

import io
from types import SimpleNamespace
from typing import Any

from crier_cli.common.output import Output
from crier_cli.why.explanation import Explanation, render


def printed_lines(explanation: Explanation, how: Any = render) -> list[str]:
    stream = io.StringIO()
    out = Output(stream)
    how(SimpleNamespace(out=out, say=out.say, print_table=out.print_table), explanation)
    return stream.getvalue().splitlines()
