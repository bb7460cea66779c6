//! LOLWUT: draws a forebay, the pool in front of a dam's intake. Every drawing is different.

use crate::base::error::CommandError;
use crate::command::call::{Call, Flow};

const DEFAULT_COLUMNS: usize = 66;
const MAX_COLUMNS: usize = 160;
const DEFAULT_ROWS: usize = 9;
const MAX_ROWS: usize = 40;

/// The characters for water.
const WAVES: [char; 6] = ['~', '~', '-', '~', '=', ' '];

/// The requested version must be a number, and has no effect. In Redis, the version selects the
/// motif, but Forebay has only one.
pub(super) fn lolwut(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let arguments = if call.args.len() >= 3 && call.is(1, "version") {
        call.integer(2)?;
        3
    } else {
        1
    };
    let columns = size(call, arguments, DEFAULT_COLUMNS, MAX_COLUMNS);
    let rows = size(call, arguments + 1, DEFAULT_ROWS, MAX_ROWS);
    let art = draw(columns, rows, &mut rand::random::<u32>);
    let signed = format!("{art}\nForebay ver. {}\n", env!("CARGO_PKG_VERSION"));
    call.reply.verbatim("txt", signed.as_bytes());
    Ok(Flow::Continue)
}

/// Argument `at` as a size, within the limits. If it is missing or not a number, the default
/// applies.
fn size(call: &Call<'_>, at: usize, default: usize, most: usize) -> usize {
    if at < call.args.len() {
        call.integer(at).map_or(default, |size| usize::try_from(size).unwrap_or(0).clamp(8, most))
    } else {
        default
    }
}

/// Draws hills above, and the pool below. On the right is the wall of the dam, with its intake.
fn draw(columns: usize, rows: usize, random: &mut impl FnMut() -> u32) -> String {
    let surface = rows / 3;
    let mut hill = surface as i32 / 2;
    let hills: Vec<usize> = (0..columns)
        .map(|_| {
            hill = (hill + (random() % 3) as i32 - 1).clamp(0, surface as i32);
            hill as usize
        })
        .collect();
    let mut art = String::new();
    for row in 0..rows {
        let wall = (columns - columns / 8).saturating_sub((rows - row) / 3);
        art.extend((0..columns).map(|column| match (row < surface, column >= wall) {
            (_, true) => {
                if row == rows - 2 {
                    'O'
                } else {
                    '#'
                }
            }
            (true, _) if row >= hills[column] => '.',
            (true, _) => ' ',
            (false, _) => WAVES[random() as usize % WAVES.len()],
        }));
        art.truncate(art.trim_end().len());
        art.push('\n');
    }
    art
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drawing_fits_its_size() {
        let mut seed = 7u32;
        let mut random = || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            seed >> 8
        };
        for (columns, rows) in [(8, 8), (8, 40), (66, 9), (160, 40)] {
            let art = draw(columns, rows, &mut random);
            assert!(art.lines().all(|line| line.chars().count() <= columns), "{art}");
            assert!(art.contains('~') && art.contains('#'), "{art}");
        }
    }
}
