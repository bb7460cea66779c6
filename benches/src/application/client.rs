//! One process of the application, with prepared statements and a connection to its cache.

use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;

use super::stage::Route;
use super::workload::{Operation, Workload};
use crate::postgres_wire::{self, Statement};

/// The bytes of a row before its first value: the number of columns, and the value's length.
pub(super) const ROW_HEAD: usize = 6;

pub(super) struct Client<'w> {
    pub(super) workload: &'w Workload,
    pub(super) route: Route,
    pub(super) postgres: Postgres,
    pub(super) cache: Option<Connection>,
    /// For each query, the reads for which cache-aside has asked Postgres.
    pub(super) misses: Vec<u64>,
}

pub(super) struct Postgres {
    socket: BufReader<TcpStream>,
    prepared: HashMap<String, Statement>,
}

impl Client<'_> {
    /// Returns the value of a read.
    pub(super) fn run(&mut self, operation: &Operation) -> io::Result<Vec<u8>> {
        let Operation { query, arguments, key, .. } = operation;
        if operation.is_write {
            return self.write(operation).map(|()| Vec::new());
        }
        if self.route != Route::Direct
            && let Some(value) = self.ask(&[b"GET", key.as_bytes()])?.text()
        {
            return Ok(value.to_vec());
        }
        let value = self.postgres.rows(&self.workload.reads[*query].sql, arguments)?.concat();
        match self.route {
            Route::Direct => {}
            Route::Aside => {
                self.misses[*query] += 1;
                self.ask(&[b"SET", key.as_bytes(), &value])?;
            }
            _ => return Err(io::Error::other(format!("{key} is nil"))),
        }
        Ok(value)
    }

    /// Sends a command to the cache.
    pub(super) fn ask(&mut self, command: &[&[u8]]) -> io::Result<Reply> {
        let reply = self.cache.as_mut().expect("the route has a cache").call(command).map_err(io::Error::other)?;
        if reply.starts_with(b"-") {
            Err(io::Error::other(String::from_utf8_lossy(&reply)))
        } else {
            Ok(Reply::parse(&reply))
        }
    }

    fn write(&mut self, operation: &Operation) -> io::Result<()> {
        let query = &self.workload.writes[operation.query];
        if self.route != Route::Aside {
            return self.postgres.rows(&query.sql, &operation.arguments).map(drop);
        }
        let keys = self.postgres.rows(&query.aside_sql, &operation.arguments)?;
        let command: Vec<&[u8]> = [&b"DEL"[..]].into_iter().chain(keys.iter().map(|row| &row[ROW_HEAD..])).collect();
        if keys.is_empty() { Ok(()) } else { self.ask(&command).map(drop) }
    }
}

impl Postgres {
    pub(super) fn connect(address: SocketAddr) -> io::Result<Postgres> {
        let (socket, mut request) = (TcpStream::connect(address)?, Vec::new());
        socket.set_nodelay(true)?;
        let mut postgres = Postgres { socket: BufReader::new(socket), prepared: HashMap::new() };
        postgres_wire::startup(&mut request);
        postgres.exchange(&request)?;
        Ok(postgres)
    }

    /// The rows as Postgres sends them.
    pub(super) fn rows(&mut self, sql: &str, arguments: &[String]) -> io::Result<Vec<Vec<u8>>> {
        let mut request = Vec::new();
        if !self.prepared.contains_key(sql) {
            let statement = Statement { name: format!("s{}", self.prepared.len()), text: sql.to_owned() };
            statement.parse(&mut request);
            self.prepared.insert(sql.to_owned(), statement);
        }
        self.prepared[sql].execute(&Vec::from_iter(arguments.iter().map(String::as_str)), &mut request);
        self.exchange(&request)
    }

    fn exchange(&mut self, request: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.socket.get_mut().write_all(request)?;
        let (mut rows, mut head) = (Vec::new(), [0; 5]);
        loop {
            self.socket.read_exact(&mut head)?;
            let [tag, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - length.len()];
            self.socket.read_exact(&mut body)?;
            match tag {
                b'D' => rows.push(body),
                b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}
