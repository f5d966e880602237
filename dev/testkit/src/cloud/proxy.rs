//! An HTTP proxy that records requests and injects faults.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::http::{HttpServer, Request, Response, serve};

/// What the proxy does with a request.
#[derive(Clone, Debug)]
pub enum Action {
    /// Forwards it.
    Forward,
    /// Forwards it after a delay.
    Delay(Duration),
    /// Responds without contacting the server.
    Reply(Response),
    /// Forwards half of the request body, then disconnects.
    CutRequest,
    /// Forwards half of the response, then disconnects.
    CutResponse,
    /// Forwards the request and drops the response.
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
    pub fn start(upstream: &str) -> Self {
        let upstream = upstream.split('/').nth(2).expect("a URL with a host").to_owned();
        let state = Arc::new(Mutex::new(State { rule: Box::new(|_| Action::Forward), requests: Vec::new() }));
        let shared = Arc::clone(&state);
        let server = HttpServer::raw(move |mut request, client| {
            shared.lock().requests.push(request.clone());
            let action = (shared.lock().rule)(&mut request);
            relay(request, client, &upstream, action)
        });
        Self { server, state }
    }

    /// Returns `http://127.0.0.1:PORT`.
    pub fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    /// Sets the rule that chooses the action for each request, and may edit it.
    pub fn set(&self, rule: impl FnMut(&mut Request) -> Action + Send + 'static) {
        self.state.lock().rule = Box::new(rule);
    }

    /// Returns the requests received since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().requests)
    }
}

fn relay(mut request: Request, client: BufReader<TcpStream>, upstream: &str, action: Action) -> io::Result<()> {
    match action {
        Action::Reply(response) => return serve(&request, client, |_| response),
        Action::Delay(delay) => std::thread::sleep(delay),
        _ => {}
    }
    let server = TcpStream::connect(upstream)?;
    let back = client.get_ref().try_clone()?;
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
