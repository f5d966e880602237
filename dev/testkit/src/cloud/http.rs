//! A minimal HTTP/1.1 server with one request per connection. Handlers get the socket, so that they can misbehave.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

/// The head of a request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method.
    pub method: String,
    /// The path and query, as sent.
    pub target: String,
    /// The headers, by lower-case name.
    pub headers: BTreeMap<String, String>,
}

impl Request {
    /// Returns a header's value, or the empty string.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Returns the body length in bytes.
    pub fn length(&self) -> u64 {
        self.header("content-length").parse().unwrap_or(0)
    }

    fn read(client: &mut BufReader<TcpStream>) -> Option<Self> {
        let mut lines = client.lines().map_while(Result::ok);
        let first = lines.next()?;
        let mut words = first.split(' ').map(str::to_owned);
        let header =
            |line: String| line.split_once(':').map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
        Some(Self { method: words.next()?, target: words.next()?, headers: lines.map_while(header).collect() })
    }
}

/// A response.
#[derive(Clone, Debug)]
pub struct Response {
    head: String,
    body: Vec<u8>,
}

impl Response {
    /// Creates a response.
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        Self {
            head: format!("HTTP/1.1 {status} Test\r\nconnection: close\r\ncontent-length: {}\r\n", body.len()),
            body,
        }
    }

    /// Creates an error in the XML form that the providers share.
    pub fn error(status: u16, code: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    /// Adds a header.
    pub fn with(self, name: &str, value: &str) -> Self {
        Self { head: format!("{}{name}: {value}\r\n", self.head), ..self }
    }
}

/// Reads the request body and sends the response from `respond`.
pub(super) fn serve(
    request: &Request,
    mut client: BufReader<TcpStream>,
    respond: impl FnOnce(Vec<u8>) -> Response,
) -> io::Result<()> {
    let mut body = vec![0; request.length() as usize];
    client.read_exact(&mut body)?;
    let Response { head, body } = respond(body);
    client.get_mut().write_all(&[head.as_bytes(), b"\r\n", if request.method == "HEAD" { &[] } else { &body }].concat())
}

/// A server on loopback, which stops when dropped.
#[derive(Debug)]
pub struct HttpServer {
    listener: Arc<TcpListener>,
}

impl HttpServer {
    /// Starts a server that handles each request with `respond`.
    pub fn start(respond: impl Fn(&Request, Vec<u8>) -> Response + Send + Sync + 'static) -> Self {
        Self::raw(move |request, client| serve(&request, client, |body| respond(&request, body)))
    }

    pub(super) fn raw(
        handle: impl Fn(Request, BufReader<TcpStream>) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let listener = Arc::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"));
        let accepting = Arc::clone(&listener);
        let handle = Arc::new(handle);
        std::thread::spawn(move || {
            for mut client in accepting.incoming().map_while(Result::ok).map(BufReader::new) {
                let handle = Arc::clone(&handle);
                // An error closes the connection, which the client sees.
                std::thread::spawn(move || Request::read(&mut client).map(|request| handle(request, client)));
            }
        });
        Self { listener }
    }

    /// Returns `http://127.0.0.1:PORT`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.listener.local_addr().expect("the listener is bound"))
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        // Fails the pending `accept`, which ends the thread.
        rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both).ok();
    }
}
