//! The area of a search, and the cells of a grid that cover it.
//!
//! A search without ASC or DESC returns its members cell by cell. So the depth of the grid and the
//! order of the cells are chosen as in Redis.

use std::f64::consts::PI;
use std::ops::Range;

use arrayvec::ArrayVec;

use super::grid::{Cell, EARTH_RADIUS, MAX_DEPTH, Point};

/// Half of the equator in the Mercator projection, in meters.
const HALF_EQUATOR: f64 = 20_037_726.37;

/// Cells get narrower towards the poles. Beyond each of these latitudes, the grid is one level
/// coarser.
const NARROW_LATITUDES: [f64; 2] = [66.0, 80.0];

/// The cell of the center and its neighbours, as steps to the east and to the north.
const BLOCK: [(i32, i32); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The outline of an area.
#[derive(Clone, Copy)]
pub(super) enum Outline {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) outline: Outline,
    /// The meters in one unit of the outline.
    pub(super) unit: f64,
}

impl Area {
    /// The meters from the center to `point`. `None` if the point is outside.
    pub(super) fn meters_to(&self, point: Point) -> Option<f64> {
        let center = self.center;
        match self.outline {
            Outline::Circle { radius } => Some(center.meters_to(point)).filter(|meters| *meters <= radius * self.unit),
            Outline::Box { width, height } => {
                let corner = Point { longitude: center.longitude, latitude: point.latitude };
                let is_inside = center.meters_to(corner) <= height * self.unit / 2.0
                    && point.meters_to(corner) <= width * self.unit / 2.0;
                is_inside.then(|| center.meters_to(point))
            }
        }
    }

    /// Distinct cells that together cover the area.
    pub(super) fn cells(&self) -> ArrayVec<Cell, { BLOCK.len() }> {
        let (longitudes, latitudes) = self.extent();
        let mut depth = self.depth();
        let first = self.center.cell(depth);
        let falls_short = |below: Range<f64>, above: Range<f64>, needed: &Range<f64>| {
            below.start > needed.start || above.end < needed.end
        };
        if falls_short(first.moved(-1, 0).longitudes(), first.moved(1, 0).longitudes(), &longitudes)
            || falls_short(first.moved(0, -1).latitudes(), first.moved(0, 1).latitudes(), &latitudes)
        {
            depth = (depth - 1).max(1);
        }
        let middle = self.center.cell(depth);
        let is_beyond = |step: i32, own: Range<f64>, needed: &Range<f64>| {
            depth > 1 && (step < 0 && own.start < needed.start || step > 0 && own.end > needed.end)
        };
        let mut cells = ArrayVec::new();
        for (east, north) in BLOCK {
            let cell = middle.moved(east, north);
            let is_needless =
                is_beyond(east, middle.longitudes(), &longitudes) || is_beyond(north, middle.latitudes(), &latitudes);
            if !is_needless && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// The depth of a grid whose cells are about as large as the area.
    fn depth(&self) -> u32 {
        let (east, north) = self.half_sides();
        let to_farthest = match self.outline {
            Outline::Circle { radius } => radius,
            Outline::Box { .. } => (east * east + north * north).sqrt(),
        };
        let doubled = std::iter::successors(Some(to_farthest * self.unit), |meters| Some(meters * 2.0));
        let doublings = doubled.take(2 * MAX_DEPTH as usize).take_while(|meters| *meters < HALF_EQUATOR).count();
        let narrowings = NARROW_LATITUDES.iter().filter(|limit| self.center.latitude.abs() > **limit).count();
        (doublings.saturating_sub(1 + narrowings) as u32).clamp(1, MAX_DEPTH)
    }

    /// The longitudes and the latitudes that the area spans. They may exceed those of the grid.
    fn extent(&self) -> (Range<f64>, Range<f64>) {
        let (Point { longitude, latitude }, (east, north)) = (self.center, self.half_sides());
        let degrees = |radians: f64| radians / (PI / 180.0);
        let up = degrees(self.unit * north / EARTH_RADIUS);
        let nearest_to_pole = if latitude < 0.0 { latitude - up } else { latitude + up };
        let across = degrees(self.unit * east / EARTH_RADIUS / nearest_to_pole.to_radians().cos());
        (longitude - across..longitude + across, latitude - up..latitude + up)
    }

    /// The distances from the center to the eastern and the northern edge, in units.
    fn half_sides(&self) -> (f64, f64) {
        match self.outline {
            Outline::Circle { radius } => (radius, radius),
            Outline::Box { width, height } => (width / 2.0, height / 2.0),
        }
    }
}
