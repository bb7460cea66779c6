//! Compares HyperLogLog and geo with redis-server on generated data. The general comparison
//! (`differential.rs`) has too few elements to fill registers, and no places.

use forebay_redis_tests::connection::{Connection, Protocol};
use forebay_redis_tests::server::{Server, Target};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

#[test]
fn hyperloglog_has_the_bytes_and_estimates_of_redis_server() {
    let (mut servers, mut random) = (Servers::start(), StdRng::seed_from_u64(1));
    // With the highest limit, most registers are set while the value is still sparse.
    for (limit, most) in [(60, 4), (3000, 60), (3000, 2000), (20_000, 300)] {
        servers.compare("FLUSHALL");
        servers.compare(&format!("CONFIG SET hll-sparse-max-bytes {limit}"));
        for _ in 0..60 {
            let [key, other] = [(); 2].map(|()| random.random_range(0..3));
            let elements: Vec<_> = (0..random.random_range(0..most)).map(|_| element(&mut random)).collect();
            servers.compare(&format!("PFADD h{key} {}", elements.join(" ")));
            match random.random_range(0..12) {
                0 => servers.compare(&format!("PFMERGE h{key} h{other}")),
                1 | 2 => servers.compare(&format!("PFCOUNT h{key} h{other}")),
                3..8 => servers.compare(&format!("PFCOUNT h{key}")),
                _ => {}
            }
            servers.compare(&format!("GET h{key}"));
        }
        servers.compare("PFDEBUG DECODE h0");
        servers.compare("PFDEBUG GETREG h0");
        servers.compare("GET h0");
    }
    assert_eq!(servers.forebay.command("PFSELFTEST").to_string(), "+OK");
}

/// From 1 to 20 bytes, so that each length of a hash's last word occurs.
fn element(random: &mut StdRng) -> String {
    (random.random::<u64>() >> random.random_range(0..64)).to_string()
}

fn place((longitude, latitude): (f64, f64), spread: f64, random: &mut StdRng) -> String {
    let longitude = (longitude + random.random_range(-spread..spread) + 540.0) % 360.0 - 180.0;
    let latitude = latitude + random.random_range(-spread..spread) / 2.0;
    format!("{longitude} {}", latitude.clamp(-85.051_128_78, 85.051_128_78))
}

/// A circle or a box, up to a few times as large as the spread of the places.
fn outline(spread: f64, random: &mut StdRng) -> String {
    let [width, height] = [(); 2].map(|()| spread * 2_f64.powf(random.random_range(1.0..9.0)));
    let unit = ["km", "mi"].choose(random).expect("a unit");
    if random.random() { format!("BYRADIUS {width} {unit}") } else { format!("BYBOX {width} {height} {unit}") }
}

struct Servers {
    redis: Connection,
    forebay: Connection,
    _running: [Server; 2],
}

impl Servers {
    fn start() -> Servers {
        let servers = [Target::Redis.start(), Target::Forebay.start()];
        Servers { redis: servers[0].connect(), forebay: servers[1].connect(), _running: servers }
    }

    fn compare(&mut self, line: &str) {
        let args: Vec<_> = line.split_whitespace().collect();
        let [expected, found] = [&mut self.redis, &mut self.forebay].map(|server| server.call(&args).expect("a reply"));
        assert!(
            expected == found,
            "{line:.200}\nexpected {}\ngot      {}",
            expected.escape_ascii(),
            found.escape_ascii()
        );
    }
}

mod ecosystem {
    use super::*;

    #[test]
    fn geo_replies_equal_those_of_redis_server_in_every_digit() {
        let (mut servers, mut random) = (Servers::start(), StdRng::seed_from_u64(1));
        // The equator, the date line, the limits of the grid, and the latitudes at which it changes.
        let middles = [(0.0, 0.0), (179.9, 20.0), (-180.0, -85.0), (10.0, 66.0), (-70.0, 80.0), (13.4, -52.5)];
        for (middle, spread) in
            middles.into_iter().flat_map(|middle| [0.001, 0.5, 170.0].map(|spread| (middle, spread)))
        {
            let protocol = if random.random() { Protocol::Resp2 } else { Protocol::Resp3 };
            servers.redis.speak(protocol);
            servers.forebay.speak(protocol);
            servers.compare("FLUSHALL");
            let places: Vec<_> =
                (0..150).map(|member| format!("{} {member}", place(middle, spread, &mut random))).collect();
            servers.compare(&format!("GEOADD g {}", places.join(" ")));
            for member in 0..40 {
                servers.compare(&format!("GEOPOS g {member}"));
                servers.compare(&format!("GEOHASH g {member}"));
                servers.compare(&format!("GEODIST g {member} {} ft", member + 1));
                let center = match member % 3 {
                    0 => format!("FROMMEMBER {member}"),
                    _ => format!("FROMLONLAT {}", place(middle, spread, &mut random)),
                };
                let search = format!("{center} {}", outline(spread, &mut random));
                // Without `COUNT n ASC`, for which the order of equal distances is unspecified.
                let options =
                    ["", "ASC", "DESC WITHDIST", "COUNT 5 ANY", "WITHCOORD WITHHASH WITHDIST"].choose(&mut random);
                servers.compare(&format!("GEOSEARCH g {search} {}", options.expect("an option")));
                servers.compare(&format!("GEOSEARCHSTORE out g {search}"));
                servers.compare("ZRANGE out 0 -1 WITHSCORES");
            }
        }
    }
}
