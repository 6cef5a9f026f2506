"""Writes lines, tables and documents to standard output or standard error.

Only this module, `streams.py` and `progress.py` write to a terminal.  Most of what they print comes from the
cluster, so every text passes `escape_and_cut`, and rich never reads a text as markup.
"""

from __future__ import annotations

import io
import json
import time
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TextIO

from rich.cells import cell_len
from rich.console import Console, RenderableType, detect_legacy_windows
from rich.padding import Padding
from rich.table import Table as RichTable
from rich.text import Text

from crier.diagnosis.message import Message
from crier.ops.remedies import Remedy
from crier.ops.text import escape_and_cut
from crier_cli.common import streams
from crier_cli.common.streams import MAX_TEXT

PLAIN_WIDTH: Final = 132
"""Width of tables, in characters, if the output is not a terminal."""
PIPE_WIDTH: Final = 4 * PLAIN_WIDTH
"""Greatest width of a table that is written to a file or a pipe."""
GAP: Final = 2
"""Number of spaces between two columns."""
PROSE_WIDTH: Final = 36
"""A longer cell wraps.  Optional columns are dropped so that no shorter one must."""
STATE_WIDTH: Final = 8
"""Width of a state such as "warning" before a finding."""
MIN_TEXT_WIDTH: Final = 20
CLEAR_SCREEN: Final = "\x1b[H\x1b[2J"
ERASE_LAST_LINES: Final = "\r\x1b[{}A\x1b[J"


@dataclass(frozen=True, slots=True)
class Styled:
    """A text with a rich style, such as "bold red"."""

    text: str
    style: str = ""


class Table:
    """A table without borders.  Long cells continue on the next line, but no word is ever broken.

    A narrow terminal does not get the `optional` columns, of which the first is dropped first.
    """

    def __init__(
        self,
        *columns: str,
        title: str = "",
        rows: Iterable[Iterable[str | Styled]] = (),
        optional: Sequence[str] = (),
    ) -> None:
        self.columns = columns
        self.title = title
        self.rows = [[_text(cell) for cell in row] for row in rows]
        self._optional = [columns.index(name) for name in optional if name in columns]

    def add_row(self, *cells: str | Styled) -> None:
        self.rows.append([_text(cell) for cell in cells])

    def fit(self, available: int, *, may_drop: bool) -> dict[int, int]:
        """Return the width of each shown column, by its index.  The longest words may exceed `available`."""
        columns = [[Text(head), *cells] for head, *cells in zip(self.columns, *self.rows, strict=True)]
        widest = {index: max(cell.cell_len for cell in column) for index, column in enumerate(columns)}
        least = [max(_longest_word(cell.plain) for cell in column) for column in columns]

        def cut_to(limit: int) -> dict[int, int]:
            return {index: max(least[index], min(limit, width)) for index, width in widest.items()}

        def measure(limit: int) -> int:
            return sum(cut_to(limit).values()) + GAP * (len(widest) - 1)

        for index in self._optional if may_drop else ():
            if measure(PROSE_WIDTH) > available:
                del widest[index]
        if not may_drop and measure(0) > available:
            available = PIPE_WIDTH
        # Bisection finds the largest common limit that fits.
        return cut_to(bisect_right(range(max(widest.values()) + 1), available, key=measure) - 1)


class Output:
    """Writes to one stream.

    When the reader closes the pipe (`crier status | head`), the rest is discarded without an error.  A
    subcommand that changes the cluster, such as `drain`, must not stop halfway because of that.
    """

    def __init__(self, stream: TextIO, *, color: bool = True) -> None:
        streams.configure(stream)
        self._stream = stream
        self._is_new_page = False
        """True after `clear_before_next_write`, until the next `write` has cleared the screen."""
        self._picture_height = 0
        """Number of lines from `redraw` that the next `write` erases."""
        is_terminal = stream.isatty()
        self._console = Console(
            file=stream if is_terminal else io.StringIO(),  # rich writes to it, although it only renders
            color_system=None if detect_legacy_windows() else "auto",  # it would print the escape sequences
            no_color=None if color else True,  # None: rich obeys NO_COLOR
            highlight=False,
            width=None if is_terminal else PLAIN_WIDTH,
        )

    @property
    def terminal_width(self) -> int | None:
        """Width of the terminal in characters, or None if the stream is not a terminal."""
        return self._console.width if self._stream.isatty() else None

    @property
    def can_redraw(self) -> bool:
        """True for a terminal that can move its cursor, and has the block characters of Unicode."""
        is_capable = not (self._console.is_dumb_terminal or detect_legacy_windows())
        return self._stream.isatty() and is_capable and self._console.encoding.startswith("utf")

    def redraw(self, lines: Sequence[Text], *, is_last: bool = False) -> None:
        """Write a picture that the next output replaces.

        The terminal's modes do not change, so it stays usable if this process is killed.
        """
        escaped = (line if line.plain.isprintable() else _text(line.plain) for line in lines)
        self._render(Text("\n").join(line[: self._console.width] for line in escaped), soft_wrap=True)
        self._picture_height = 0 if is_last else len(lines)

    def say(self, *parts: str | Styled, indent: int = 0, wrap: bool = False) -> None:
        """Write one line.  `wrap`: a terminal breaks it between words."""
        line = Text.assemble(*(_text(part) for part in parts))
        is_wrapped = indent or (wrap and self._stream.isatty())
        self._render(Padding(line, (0, 0, 0, indent)) if indent else line, soft_wrap=not is_wrapped)

    def print_finding(self, state: Styled, message: Message, remedy: Remedy) -> None:
        """Write what is wrong, and below it the remedy."""
        self.print_message(message, Styled(f"{state.text:{STATE_WIDTH}} ", state.style))
        self.print_remedy(remedy, indent=STATE_WIDTH + 1)

    def print_message(self, message: Message, *label: str | Styled, style: str = "") -> None:
        """Write the summary of a message after a label, and below it a line for each detail and cause."""
        start = Text.assemble(*map(_text, label))
        indent = " " * start.cell_len
        self._write_hanging(start, Styled(message.summary, style))
        for detail in message.details:
            self._write_hanging(Text(f"{indent}- "), detail)
        if message.causes:
            self.say(f"{indent}Possible causes:" if message.causes[1:] else f"{indent}Possible cause:")
        for number, cause in enumerate(message.causes, 1):
            self._write_hanging(Text(f"{indent}{number}. "), cause)

    def print_remedy(self, remedy: Remedy, *, indent: int = 0) -> None:
        """Write a remedy.  Its command is alone on a line that is never broken, so people can paste it."""
        words, command = remedy.words, remedy.command
        if words:
            self._write_hanging(Text(" " * indent + "-> ", "bold"), f"{words}:" if command else words)
        if command:
            self.say(Styled(" " * (indent + 3) + command, "bold"))

    def _write_hanging(self, start: Text, body: str | Styled) -> None:
        """Write `body` after `start`.  On a terminal, further lines begin below the body's first word."""
        width = max((self.terminal_width or MAX_TEXT) - start.cell_len, MIN_TEXT_WIDTH)
        for line in _text(body).wrap(self._console, width, overflow="fold"):
            line.rstrip()
            self._render(Text.assemble(start, line), soft_wrap=True)
            start = Text(" " * start.cell_len)

    def print_table(self, table: Table) -> None:
        """Write a table and an empty line."""
        widths = table.fit(self._console.width, may_drop=self._stream.isatty())
        self._render(_render_table(table, widths))
        self.write("\n")

    def print_document(self, document: Mapping[str, Any], *, as_yaml: bool = False) -> None:
        """Write a document as JSON on one line, or as YAML.  Both escape all control characters."""
        text = json.dumps(document)
        if as_yaml:
            import yaml  # it is slow to import, and the help needs none

            self.write(yaml.safe_dump(json.loads(text), sort_keys=False, explicit_start=True))
        else:
            self.write(text + "\n")

    def clear_before_next_write(self) -> None:
        """Let the next text begin with a cleared screen and the time, for --watch."""
        self._is_new_page = True

    def write(self, text: str) -> None:
        """Write `text` unchanged.  The caller must have removed control characters.

        Raises CannotWrite, but not for standard error.
        """
        if self._picture_height:
            text, self._picture_height = ERASE_LAST_LINES.format(self._picture_height) + text, 0
        if self._is_new_page:
            self._is_new_page = False
            can_clear = self._stream.isatty() and not detect_legacy_windows()
            text = f"{CLEAR_SCREEN if can_clear else ''}--- {time.strftime('%H:%M:%S')}\n{text}"
        streams.write(self._stream, text)

    def _render(self, renderable: RenderableType, *, soft_wrap: bool = False) -> None:
        with self._console.capture() as capture:
            self._console.print(renderable, soft_wrap=soft_wrap, crop=False)
        lines = capture.get().splitlines()
        self.write("".join(f"{line.rstrip()}\n" for line in lines))  # rich fills lines with spaces


def _text(part: str | Styled) -> Text:
    styled = part if isinstance(part, Styled) else Styled(part)
    return Text(escape_and_cut(styled.text, MAX_TEXT), style=styled.style)


def _longest_word(text: str) -> int:
    return max(map(cell_len, text.split()), default=0)


def _render_table(table: Table, widths: Mapping[int, int]) -> RichTable:
    rich = RichTable(
        title=table.title or None,
        title_justify="left",
        title_style="bold",
        box=None,
        pad_edge=False,
        show_header=any(table.columns),
        width=sum(widths.values()) + GAP * (len(widths) - 1),
    )
    for index, width in widths.items():
        rich.add_column(Text(table.columns[index], style="dim"), overflow="fold", width=width)
    for row in table.rows:
        rich.add_row(*(row[index] for index in widths))
    return rich
