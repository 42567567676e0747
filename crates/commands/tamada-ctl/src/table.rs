//! ASCII tables with a title in their first border.
//!
//! ```text
//! + Cluster: main (72776942) ---+
//! | Member | Host     | Role    |
//! +--------+----------+---------+
//! | a      | 10.0.0.1 | Leader  |
//! +--------+----------+---------+
//! ```

use unicode_width::UnicodeWidthStr;

use crate::wrap;

/// Between the columns of a table without borders.
const GAP: &str = "  ";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Align {
    Left,
    Right,
}

#[derive(Clone)]
pub struct Column {
    pub title: String,
    pub align: Align,
}

pub struct Table {
    /// Written over the first border from its second character on, and cut where the border ends.
    pub title: Option<String>,
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// Without a newline at the end.
    pub fn render(&self) -> String {
        let widths = self.widths();
        let border = border(&widths);
        let head: Vec<String> = self.columns.iter().map(|column| column.title.clone()).collect();
        let mut lines = vec![self.title.as_ref().map_or(border.clone(), |title| with_title(&border, title))];
        let framed = |row: &[String]| self.row_lines(row, &widths, " | ").into_iter().map(|line| format!("| {line} |"));
        lines.extend(framed(&head));
        lines.push(border.clone());
        let ruled = self.rows.iter().flatten().any(|cell| cell.contains('\n'));
        for (i, row) in self.rows.iter().enumerate() {
            lines.extend(framed(row));
            if ruled && i + 1 < self.rows.len() {
                lines.push(border.clone());
            }
        }
        lines.push(border);
        lines.join("\n")
    }

    /// A table that is too wide loses its borders, and then its titles and its widest cells wrap. If that is not
    /// enough, the last columns follow as a second table.
    pub fn render_within(&self, limit: usize) -> String {
        let widths = self.widths();
        if border(&widths).len() <= limit {
            return self.render();
        }
        let room = limit.saturating_sub(GAP.len() * (self.columns.len() - 1));
        let widths = self.narrowed(widths, room);
        if widths.iter().sum::<usize>() > room && self.columns.len() > 2 {
            let (left, right) = self.split(limit, &widths);
            return format!("{}\n\n{}", left.render_within(limit), right.render_within(limit));
        }
        let head: Vec<String> = self.columns.iter().map(|column| column.title.clone()).collect();
        let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
        let mut lines = Vec::from_iter(self.title.iter().map(|title| title.trim().to_owned()));
        for row in [&head, &rule].into_iter().chain(&self.rows) {
            let wrapped = row.iter().zip(&widths).map(|(cell, width)| wrap::lines(cell, *width).join("\n"));
            let row = self.row_lines(&Vec::from_iter(wrapped), &widths, GAP);
            lines.extend(row.iter().map(|line| line.trim_end().to_owned()));
        }
        lines.join("\n")
    }

    /// The columns that fit into `limit`, and the others beside the first one again.
    fn split(&self, limit: usize, widths: &[usize]) -> (Self, Self) {
        let fits = |count: &usize| widths[..*count].iter().sum::<usize>() + GAP.len() * (count - 1) <= limit;
        let count = (2..widths.len()).rfind(fits).unwrap_or(2);
        let part = |title, indexes: Vec<usize>| Self {
            title,
            columns: indexes.iter().map(|i| self.columns[*i].clone()).collect(),
            rows: self
                .rows
                .iter()
                .map(|row| indexes.iter().map(|i| row.get(*i).cloned().unwrap_or_default()).collect())
                .collect(),
        };
        (
            part(self.title.clone(), (0..count).collect()),
            part(None, [0].into_iter().chain(count..widths.len()).collect()),
        )
    }

    /// No column gets narrower than its longest word, so the sum may still exceed `room`.
    fn narrowed(&self, mut widths: Vec<usize>, room: usize) -> Vec<usize> {
        let widest = |i: usize, separators: &[char]| {
            let cells = self.rows.iter().filter_map(|row| row.get(i)).flat_map(|cell| cell.split(separators));
            cells.chain(self.columns[i].title.split(' ')).map(UnicodeWidthStr::width).max().unwrap_or(0)
        };
        for separators in [&['\n'][..], &['\n', ' ']] {
            let least: Vec<_> = (0..widths.len()).map(|i| widest(i, separators)).collect();
            while widths.iter().sum::<usize>() > room
                && let Some(i) = (0..widths.len()).filter(|i| widths[*i] > least[*i]).max_by_key(|i| widths[*i])
            {
                widths[i] -= 1;
            }
        }
        widths
    }

    fn widths(&self) -> Vec<usize> {
        self.columns.iter().enumerate().map(|(i, column)| self.width(i, column)).collect()
    }

    fn width(&self, i: usize, column: &Column) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(i)).chain([&column.title]);
        cells.flat_map(|cell| cell.lines()).map(UnicodeWidthStr::width).max().unwrap_or(0)
    }

    /// As many lines as the tallest cell has.
    fn row_lines(&self, row: &[String], widths: &[usize], separator: &str) -> Vec<String> {
        let cells: Vec<Vec<&str>> = row.iter().map(|cell| cell.lines().collect()).collect();
        let height = cells.iter().map(Vec::len).max().unwrap_or(0).max(1);
        let line = |number: usize| {
            let parts = self.columns.iter().enumerate().map(|(i, column)| {
                let text = cells.get(i).and_then(|lines| lines.get(number)).copied().unwrap_or("");
                pad(text, widths[i], column.align)
            });
            parts.collect::<Vec<_>>().join(separator)
        };
        (0..height).map(line).collect()
    }
}

fn border(widths: &[usize]) -> String {
    let parts: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    format!("+{}+", parts.join("+"))
}

fn with_title(border: &str, title: &str) -> String {
    let room = border.len().saturating_sub(2);
    let title: String = title.chars().take(room).collect();
    format!("{}{title}{}", &border[..1], &border[1 + title.chars().count()..])
}

fn pad(text: &str, width: usize, align: Align) -> String {
    let blanks = " ".repeat(width.saturating_sub(text.width()));
    match align {
        Align::Left => format!("{text}{blanks}"),
        Align::Right => format!("{blanks}{text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(title: Option<&str>, rows: &[[&str; 2]], expected: &[&str]) {
        let column = |title: &str, align| Column { title: title.to_owned(), align };
        let table = Table {
            title: title.map(str::to_owned),
            columns: vec![column("Name", Align::Left), column("TL", Align::Right)],
            rows: rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect(),
        };
        assert_eq!(table.render(), expected.join("\n"));
    }

    #[test]
    fn columns_fit_the_display_width_of_their_cells() {
        let rows = [["a", "5"], ["日本x", "10"]];
        let expected = [
            "+-------+----+",
            "| Name  | TL |",
            "+-------+----+",
            "| a     |  5 |",
            "| 日本x | 10 |",
            "+-------+----+",
        ];
        check(None, &rows, &expected);
    }

    #[test]
    fn a_title_is_cut_to_the_border() {
        check(Some(" A "), &[], &["+ A ---+----+", "| Name | TL |", "+------+----+", "+------+----+"]);
        check(Some(" longer than it "), &[], &["+ longer tha+", "| Name | TL |", "+------+----+", "+------+----+"]);
    }

    #[test]
    fn multi_line_cells_add_rules_between_rows() {
        let rows = [["a\nb", "1"], ["c", "2"]];
        let rule = "+------+----+";
        check(
            None,
            &rows,
            &[rule, "| Name | TL |", rule, "| a    |  1 |", "| b    |    |", rule, "| c    |  2 |", rule],
        );
    }

    #[test]
    fn a_wide_table_wraps_within_the_terminal() {
        let columns = ["Receive LSN", "Text"].map(|title| Column { title: title.to_owned(), align: Align::Left });
        let rows = vec![vec!["0/1".to_owned(), "db1 is lost for good".to_owned()]];
        let table = Table { title: Some(" main ".to_owned()), columns: columns.into(), rows };
        assert_eq!(table.render_within(38), table.render());
        let expected =
            ["main", "Receive  Text", "LSN", "-------  -----------", "0/1      db1 is lost", "         for good"];
        assert_eq!(table.render_within(20), expected.join("\n"));
    }

    #[test]
    fn columns_that_cannot_wrap_follow_below() {
        let columns =
            ["Member", "Address", "Parameter"].map(|title| Column { title: title.to_owned(), align: Align::Left });
        let table = Table {
            title: None,
            columns: columns.into(),
            rows: vec![["db1", "10.0.0.1", "work_mem"].map(String::from).into()],
        };
        let expected = "Member  Address\n------  --------\ndb1     10.0.0.1\n\nMember  Parameter\n------  ---------\ndb1     work_mem";
        assert_eq!(table.render_within(20), expected);
    }
}
