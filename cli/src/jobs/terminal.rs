//! Tables that fit the width of a terminal, with colours.

use std::io::{self, IsTerminal as _, Write as _};

use anstyle::Style;
use terminal_size::terminal_size_of;
use textwrap::{Options, WordSplitter, core::display_width};

use crate::{failure::Failure, print};

/// Standard output, if it is a terminal.
pub(super) struct Terminal {
    width: usize,
}

/// A row of a table. Control characters in its cells must already be escaped, because the layout
/// depends on the width of the text that is printed.
pub(super) struct Row {
    pub(super) cells: Vec<String>,
    pub(super) style: Style,
}

impl Terminal {
    pub(super) fn detect() -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let size = terminal_size_of(io::stdout());
        Some(Self { width: size.map_or(DEFAULT_WIDTH, |(width, _)| width.0.into()) })
    }

    pub(super) fn table(&self, heads: &[&str], mut rows: Vec<Row>) -> Result<(), Failure> {
        rows.insert(0, Row::plain(heads.iter().map(|head| (*head).to_owned()).collect()));
        let widths = self.column_widths(&rows);
        // This stream removes the styles under NO_COLOR, and on a terminal without colours.
        let mut out = anstream::stdout().lock();
        for Row { cells, style } in &rows {
            for line in self.lines(cells, widths.as_deref()) {
                print::check_write(writeln!(out, "{style}{}{style:#}", print::plain(&line)))?;
            }
        }
        Ok(())
    }

    /// Returns the widths of all columns but the last, or `None` if they would be too narrow.
    fn column_widths(&self, rows: &[Row]) -> Option<Vec<usize>> {
        let (last_head, heads) = rows.first()?.cells.split_last()?;
        let mut widths = vec![0; heads.len()];
        for row in rows {
            for (width, cell) in widths.iter_mut().zip(&row.cells) {
                *width = display_width(cell).max(*width);
            }
        }
        // The last column needs room only for its head. A longer cell moves to the next line.
        let reserved = GAP * heads.len() + last_head.len();
        while widths.iter().sum::<usize>() + reserved > self.width {
            let widest = widths.iter_mut().max()?;
            if *widest <= WRAPPED_WIDTH_MIN {
                return None;
            }
            *widest -= 1;
        }
        Some(widths)
    }

    /// Lays out one row. Nothing is cut off, because an operator needs whole paths and errors.
    fn lines(&self, cells: &[String], widths: Option<&[usize]>) -> Vec<String> {
        // The terminal is too narrow for columns, so each row becomes a paragraph. A row without a
        // first cell continues the previous one.
        let Some(widths) = widths else {
            let filled = cells.iter().map(String::as_str).filter(|cell| !cell.is_empty());
            let first_indent = if cells[0].is_empty() { INDENT } else { "" };
            return self.paragraph(&Vec::from_iter(filled).join("  "), first_indent);
        };
        let mut lines = Vec::new();
        let mut offset = 0;
        for (cell, width) in cells.iter().zip(widths) {
            add_cell(&mut lines, cell, offset, *width);
            offset += width + GAP;
        }
        let last = &cells[widths.len()];
        if offset + display_width(last) <= self.width {
            add_cell(&mut lines, last, offset, self.width - offset);
        } else {
            lines.extend(self.paragraph(last, INDENT));
        }
        lines
    }

    fn paragraph(&self, text: &str, first_indent: &str) -> Vec<String> {
        let options = wrapping(self.width).initial_indent(first_indent).subsequent_indent(INDENT);
        textwrap::wrap(text, options).into_iter().map(String::from).collect()
    }
}

impl Row {
    pub(super) fn plain(cells: Vec<String>) -> Self {
        Self { cells, style: Style::new() }
    }
}

/// Wraps `cell` into the column that starts at `offset`.
fn add_cell(lines: &mut Vec<String>, cell: &str, offset: usize, width: usize) {
    if cell.is_empty() {
        return;
    }
    let parts = textwrap::wrap(cell, wrapping(width));
    lines.resize(lines.len().max(parts.len()), String::new());
    for (line, part) in lines.iter_mut().zip(parts) {
        line.push_str(&" ".repeat(offset.saturating_sub(display_width(line))));
        line.push_str(&part);
    }
}

/// Keeps a name such as `web-1` on one line.
fn wrapping<'a>(width: usize) -> Options<'a> {
    Options::new(width).word_splitter(WordSplitter::NoHyphenation)
}

/// For a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;
/// A column is not narrowed below this width, at which wrapped text becomes hard to read.
const WRAPPED_WIDTH_MIN: usize = 16;
/// The number of spaces between two columns.
const GAP: usize = 2;
const INDENT: &str = "  ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_fits_any_width_and_loses_nothing() {
        let heads = ["PATH", "HOLDER", "NOTE"].map(str::to_owned);
        let cells = ["/\u{4e16}\u{754c}".repeat(9), "web-1 (pid 7)".into(), "no disk ".repeat(9)];
        let rows = [Row::plain(heads.to_vec()), Row::plain(cells.to_vec())];
        // Wrapping adds and removes only spaces, so all other bytes must remain.
        let visible = |texts: &[String]| texts.concat().replace(' ', "").len();
        for width in 1..150 {
            let terminal = Terminal { width };
            let lines = terminal.lines(&cells, terminal.column_widths(&rows).as_deref());
            // No line can be narrower than 4: the indent, and one character of double width.
            assert!(lines.iter().all(|line| display_width(line) <= width.max(4)), "{lines:#?}");
            assert_eq!(visible(&lines), visible(&cells));
        }
    }
}
