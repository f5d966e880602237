//! An HTTP proxy that records requests and injects faults.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::http::{HttpServer, Request, Response, answer};

/// What the proxy does with a request.
#[derive(Clone, Debug)]
pub enum Action {
    /// Passes it on.
    Forward,
    /// Passes it on after a delay.
    Delay(Duration),
    /// Answers in the server's place.
    Reply(Response),
    /// Passes on half of its body, then disconnects.
    CutRequest,
    /// Passes on half of the response, then disconnects.
    CutResponse,
    /// Lets the server carry it out, and drops the response.
    LoseResponse,
}

struct State {
    rule: Box<dyn FnMut(&mut Request) -> Action + Send>,
    requests: Vec<Request>,
}

/// A proxy to one server, usable as `--endpoint` or as `--proxy`. It keeps `Host`, so signatures stay valid.
pub struct FaultProxy {
    server: HttpServer,
    state: Arc<Mutex<State>>,
}

impl FaultProxy {
    /// Starts forwarding everything to the host and port of the URL `upstream`.
    #[must_use]
    pub fn start(upstream: &str) -> Self {
        let upstream = upstream.split('/').nth(2).expect("a URL with a host").to_owned();
        let state = Arc::new(Mutex::new(State { rule: Box::new(|_| Action::Forward), requests: Vec::new() }));
        let shared = Arc::clone(&state);
        let server = HttpServer::raw(move |mut request, client| {
            lock(&shared).requests.push(request.clone());
            let action = (lock(&shared).rule)(&mut request);
            relay(request, client, &upstream, action)
        });
        Self { server, state }
    }

    /// `http://127.0.0.1:PORT`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    /// From now on, `rule` decides about each request and may edit it.
    pub fn set(&self, rule: impl FnMut(&mut Request) -> Action + Send + 'static) {
        lock(&self.state).rule = Box::new(rule);
    }

    /// The requests received since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut lock(&self.state).requests)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn relay(mut request: Request, client: BufReader<TcpStream>, upstream: &str, action: Action) -> io::Result<()> {
    match action {
        Action::Reply(response) => return answer(&request, client, |_| response),
        Action::Delay(delay) => std::thread::sleep(delay),
        _ => {}
    }
    let (server, back) = (TcpStream::connect(upstream)?, client.get_ref().try_clone()?);
    server.set_nodelay(true).and(back.set_nodelay(true))?;
    if request.method == "CONNECT" {
        (&back).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    } else {
        request.headers.insert("connection".into(), "close".into());
        let headers: String = request.headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
        (&server).write_all(format!("{} {} HTTP/1.1\r\n{headers}\r\n", request.method, request.target).as_bytes())?;
    }
    if matches!(action, Action::CutRequest) {
        return pump(client.take(request.length() / 2), &server);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| pump(client, &server).and(server.shutdown(Shutdown::Write)));
        let mut response = Vec::new();
        let relayed = match action {
            Action::LoseResponse => pump(&server, io::sink()),
            Action::CutResponse => {
                pump(&server, &mut response).and_then(|()| pump(response.take(response.len() as u64 / 2), &back))
            }
            _ => pump(&server, &back),
        };
        relayed.and(back.shutdown(Shutdown::Both))
    })
}

/// Copies in large pieces, so that benchmarks measure the client and not the proxy.
fn pump(from: impl io::Read, mut to: impl io::Write) -> io::Result<()> {
    io::copy(&mut BufReader::with_capacity(256 << 10, from), &mut to).map(drop)
}
