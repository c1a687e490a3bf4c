"""Calls a replicated service over HTTP. It needs Python 3.11 or later, and nothing else.

Each call has a key. If no response arrives, the call is repeated with the same key at another node, and the cluster
executes it only once. The client switches to another node if one sends nothing for 3 seconds. Nodes send a heartbeat
each second while they execute a call, and large requests get more time, because the line may be slow. A silent
node may just be slow too, so its answer still counts.

Threads can share a client.
"""

from __future__ import annotations

import base64
import contextlib
import gzip
import html
import http.client
import io
import ipaddress
import json
import math
import os
import pathlib
import queue
import random
import re
import secrets
import socket
import ssl
import threading
import time
import urllib.parse
import urllib.request
import zlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, TypeVar, cast

T = TypeVar("T")

SILENCE_SECONDS = 3  # how long a node may be silent, before the next one is tried
STREAM_SILENCE_SECONDS = 8  # the same for a stream: nodes send a heartbeat every 3 seconds
KEPT_SECONDS = 60  # how long a silent request may stay open: no node works longer on a call
SLOWEST_LINE = 16_000  # bytes per second of the slowest line that isn't taken for a silent node
IDLE_SECONDS = 50  # how long an unused connection is kept: many proxies close it after 60 seconds
PAUSE_SECONDS = 0.05  # between two attempts
PAUSE_SECONDS_MAX = 10  # maximum delay between attempts to continue a stream
RETRY_AFTER_SECONDS_MAX = 60  # the longest pause that a node or proxy can ask for
AUTOMATIC_KEY_SECONDS = 120  # how long an automatic key is sent: the cluster may forget it after five minutes
OUTDATED_KEY = "an automatic key can be repeated for only two minutes, so give such calls a key of your own"
KEY_SPENT = "a call with this idempotency key was executed already"  # how the answer for AlreadyExecutedError begins
NO_ANSWER = (429, 502, 503, 504)  # HTTP statuses after which another node or a later attempt may succeed


class RefusedError(Exception):
    """The error that a method has returned. The call has changed nothing."""

    def __init__(self, error: Any) -> None:
        super().__init__(error if isinstance(error, str) else _to_json(error))
        self.error = error


class UnansweredError(Exception):
    """No node has responded in time. Repeat the call with the same key to get its result.

    The call may have been executed, or may be executed later. An automatic key can be repeated for two minutes, and a
    key of your own for a day.
    """

    def __init__(self, key: str, why: str) -> None:
        super().__init__(f"no node has answered in time: {why}")
        self.key = key


class AlreadyExecutedError(ValueError):
    """A call with this key has succeeded, but its result isn't available, for example after a logout."""


def _automatic_key(deadline: float) -> str:
    """Creates the key of a call that has none. With a long deadline, the call gets a key that holds for a day."""
    key = secrets.token_hex(16)
    return key if deadline > AUTOMATIC_KEY_SECONDS / 2 else f"$auto:{int(time.time())}:{key}"


def _is_outdated(key: str) -> bool:
    """Whether `key` is automatic, and too old to be sent. Unlike the monotonic clock, time() runs on during a sleep."""
    found = re.match(r"\$auto:(\d+):", key)
    return found is not None and time.time() - int(found[1]) > AUTOMATIC_KEY_SECONDS


class _NoAnswerError(Exception):
    """A node, or a proxy before it, can't serve the request now."""

    def __init__(self, why: str, retry_after: float = 0) -> None:
        super().__init__(why)
        self.retry_after = retry_after  # seconds to wait before the next attempt at any node


class _Attempt:
    """A request to one node. It runs in a thread, so that it can stay open while the next node is asked."""

    def __init__(self, at: int, endpoint: str, is_kept: bool) -> None:
        self.at = at  # number of the node
        self.endpoint = endpoint
        self.is_kept = is_kept  # whether it stays open if the node is silent
        self.silent_at = math.inf  # when the node counts as silent; connecting and sending have timeouts of their own
        self.is_cancelled = False
        self.sock: socket.socket | None = None

    def start(self, once: Callable[[_Attempt], Any], outcomes: queue.SimpleQueue[tuple[_Attempt, Any]]) -> None:
        """Calls `once`, and puts its result or exception into `outcomes`."""

        def run() -> None:
            try:
                outcomes.put((self, once(self)))
            except Exception as error:  # noqa: BLE001 (the caller's thread raises it)
                outcomes.put((self, error))

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError:  # the interpreter is exiting, or has too many threads
            self.is_kept = False
            run()

    def expect(self, seconds: float) -> None:
        """Gives the node this long for its next sign of life."""
        if self.is_cancelled:
            raise _NoAnswerError("the call has ended")
        self.silent_at = time.monotonic() + seconds
        if self.sock and self.sock.fileno() >= 0:
            self.sock.settimeout(seconds + KEPT_SECONDS if self.is_kept else seconds)

    def cancel(self) -> None:
        self.is_cancelled = True
        if sock := self.sock:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # leaves the state of TLS to the attempt's thread


class Cluster:
    """A client of a cluster. Every node can handle every call."""

    _shapes = ""  # where the service's values have bytes, as JSON: see _BytesCodec

    def __init__(
        self,
        endpoints: str | list[str],
        *,
        token: str | None = None,
        authority: str | None = None,
        deadline: float = 30,
    ) -> None:
        """Takes client addresses of nodes, such as 127.0.0.1:7101 or https://n1.example.org:7101.

        token: a bearer token from `replicator certificates token`, or the path of its file, if the nodes require one;
        authority: path of authority.pem, if the nodes use TLS; deadline: how many seconds a call is repeated.
        """
        self.endpoints = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        self.deadline = deadline
        self.tls = ssl.create_default_context(cafile=authority) if authority else None
        self.headers: dict[str, str] = {}
        if token:
            file = pathlib.Path(token)
            token = file.read_text(encoding="utf-8").strip() if len(token) < 256 and file.is_file() else token
            self.headers["Authorization"] = f"Bearer {token}"
        self.at = 0  # number of the current node
        self._idle = _IdleConnections()
        self._codec = _BytesCodec(self._shapes)

    def call(self, method: str, arguments: Mapping[str, Any], key: str | None = None) -> Any:
        """Executes a method exactly once. Pass the key of an earlier call to get its result."""
        if key and _is_outdated(key):
            raise ValueError(f"the call may have been executed before: {OUTDATED_KEY}")
        return self._ask("call", method, arguments, key or _automatic_key(self.deadline))

    def query(self, method: str, arguments: Mapping[str, Any]) -> Any:
        """Executes a read-only method. Its result includes all changes that were acknowledged before."""
        return self._ask("query", method, arguments, "")

    def subscribe(self, topic: str, after: str = "") -> Events:
        """Subscribes to the events of a topic, from now on or after the event with the id `after`.

        All events arrive in order, even if the nodes are unreachable for a while.
        """
        return Events(self, topic, after)

    def watch(self, method: str, arguments: Mapping[str, Any]) -> LiveResults[Any]:
        """Returns the result of a read-only method now, and again after each change.

        The results continue even if the nodes are unreachable for a while.
        """
        return LiveResults(self, method, arguments)

    def _ask(self, kind: str, method: str, arguments: Mapping[str, Any], key: str) -> Any:
        # Because of `Heartbeats`, the node sends a space each second until it has the answer.
        headers = {"Content-Type": "application/json", "Accept-Encoding": "gzip", "Heartbeats": "1"}
        if key:
            headers["Idempotency-Key"] = key
        body = self._codec.encode_arguments(method, arguments)
        end = time.monotonic() + self.deadline + len(body) / SLOWEST_LINE

        def once(attempt: _Attempt) -> dict[str, Any]:
            connection, response = self._send(attempt, f"/v1/{kind}/{method}", headers, body)
            text = _text_of(response, end, lambda: attempt.expect(SILENCE_SECONDS))
            attempt.sock = None
            self._idle.add(attempt.endpoint, connection)
            return _answer_of(response, text)

        return _result(self._codec.decode_answer(method, self._repeat(key, once, end)))

    def _repeat(self, key: str, once: Callable[[_Attempt], T], end: float) -> T:
        """Calls `once` for one node after the other, and returns the first result.

        The next node is asked when all attempts have failed or are silent. One silent attempt for each node stays open.
        """
        outcomes: queue.SimpleQueue[tuple[_Attempt, Any]] = queue.SimpleQueue()
        attempts: list[_Attempt] = []
        newest: _Attempt | None = None  # None during the pause after it
        error: Exception | None = None
        pause, paused_until = PAUSE_SECONDS, 0.0
        try:
            while True:
                now = time.monotonic()
                silent_at = max((one.silent_at for one in attempts), default=now)
                if newest and now >= silent_at:
                    if newest in attempts:
                        error = TimeoutError("timed out")
                        self._idle.close(newest.endpoint)  # the other connections to this node have probably died, too
                    if now > end:
                        raise UnansweredError(key, f"{newest.endpoint}: {error or type(error).__name__}") from error
                    self._leave(newest.at)
                    newest, paused_until = None, max(paused_until, now + pause)
                    if end == math.inf:
                        pause = min(pause * 2, PAUSE_SECONDS_MAX)
                wait = (silent_at if newest else max(silent_at, paused_until)) - now
                if wait <= 0:
                    if _is_outdated(key):  # the computer has slept
                        raise UnansweredError(key, OUTDATED_KEY) from error
                    newest = self._next_attempt(attempts)
                    attempts.append(newest)
                    newest.start(once, outcomes)
                    continue
                try:
                    attempt, outcome = outcomes.get(timeout=min(wait, SILENCE_SECONDS))
                except queue.Empty:
                    continue
                attempts.remove(attempt)
                if not isinstance(outcome, Exception):
                    return cast("T", outcome)
                paused_until = max(paused_until, min(time.monotonic() + _asked_pause(outcome), end))
                error = outcome if attempt is newest else error
        finally:
            for attempt in attempts:
                attempt.cancel()

    def _next_attempt(self, attempts: list[_Attempt]) -> _Attempt:
        at = self.at
        endpoint = self.endpoints[at % len(self.endpoints)]
        return _Attempt(at, endpoint, not any(one.is_kept and one.endpoint == endpoint for one in attempts))

    def _leave(self, at: int) -> None:
        """Switches from this node to the next one, unless another call has done so already."""
        if (self.at - at) % len(self.endpoints) == 0:
            self.at += 1

    def _send(
        self,
        attempt: _Attempt,
        path: str,
        headers: Mapping[str, str],
        body: bytes | None,
    ) -> tuple[http.client.HTTPConnection, http.client.HTTPResponse]:
        """Sends a request to a node, and waits for the beginning of its response."""
        endpoint = attempt.endpoint
        url = _parse_endpoint(endpoint)
        # Web pages can't send `Sec-Fetch-Site: none`. So the node answers whatever host name the endpoint has.
        headers = {"Sec-Fetch-Site": "none", **self.headers, **headers}
        if body is not None:
            headers["Content-Length"] = str(len(body))
        while True:
            idle = self._idle.take(endpoint)
            connection = idle or self._connect(url)
            try:
                if idle:
                    idle.sock.settimeout(SILENCE_SECONDS)
                # A file is sent in parts, each with a timeout of its own.
                file = None if body is None else io.BytesIO(body)
                # If the node refuses the rest of a request, it may still say why.
                with contextlib.suppress(BrokenPipeError):
                    connection.request("GET" if body is None else "POST", url.path + path, file, headers)
                attempt.sock = connection.sock
                attempt.expect(SILENCE_SECONDS + len(body or b"") / SLOWEST_LINE)
                response = connection.getresponse()
                attempt.expect(SILENCE_SECONDS)
            except TimeoutError:
                connection.close()
                self._idle.close(endpoint)  # the other connections to this node have probably died, too
                raise
            except (OSError, http.client.HTTPException, _NoAnswerError):
                connection.close()
                if not idle or attempt.is_cancelled or time.monotonic() > attempt.silent_at:
                    raise
                continue  # the idle connection was closed meanwhile: take another one
            return connection, response

    def _connect(self, url: urllib.parse.SplitResult) -> http.client.HTTPConnection:
        host = url.hostname or ""
        if not self.tls and url.scheme != "https":
            return http.client.HTTPConnection(host, url.port or 80, timeout=SILENCE_SECONDS)
        port = url.port or 443
        proxy = _proxy_for(host)
        if not proxy:
            return http.client.HTTPSConnection(host, port, timeout=SILENCE_SECONDS, context=self.tls)
        connection = http.client.HTTPSConnection(
            proxy.hostname or "", proxy.port or 80, timeout=SILENCE_SECONDS, context=self.tls
        )
        login = urllib.parse.unquote(f"{proxy.username or ''}:{proxy.password or ''}").encode()
        authorization = {"Proxy-Authorization": f"Basic {base64.b64encode(login).decode()}"}
        connection.set_tunnel(host, port, authorization if proxy.username else {})
        return connection


class _IdleConnections:
    """Connections that wait for the next call, by process and endpoint: a forked process must not use its parent's."""

    def __init__(self) -> None:
        self.connections: dict[tuple[int, str], deque[tuple[float, http.client.HTTPConnection]]] = {}

    def __reduce__(self) -> tuple[type[_IdleConnections], tuple[()]]:
        return _IdleConnections, ()  # copies of a client begin without connections

    def __del__(self) -> None:
        for _, endpoint in list(self.connections):
            self.close(endpoint)

    def add(self, endpoint: str, connection: http.client.HTTPConnection) -> None:
        if connection.sock:
            self.connections.setdefault((os.getpid(), endpoint), deque()).append((time.monotonic(), connection))

    def take(self, endpoint: str) -> http.client.HTTPConnection | None:
        connections = self.connections.get((os.getpid(), endpoint), deque())
        with contextlib.suppress(IndexError):  # there is none, or another thread has taken it
            while time.monotonic() - connections[0][0] > IDLE_SECONDS:
                connections.popleft()[1].close()
            return connections.pop()[1]
        return None

    def close(self, endpoint: str) -> None:
        for _, connection in self.connections.pop((os.getpid(), endpoint), ()):
            connection.close()


class _BytesCodec:
    """Converts between `bytes` and their JSON forms: base64, or a list of numbers.

    The service's shapes say where a value has bytes. A shape lists the variants that a value can have. Where a union
    allows both bytes and a string, a string is never base64, and bytes travel as a list.
    """

    def __init__(self, shapes: str) -> None:
        self.shapes = json.loads(shapes) if shapes else {"methods": {}}

    def encode_arguments(self, method: str, arguments: Mapping[str, Any]) -> bytes:
        """Returns the body of a call, which asks for base64 if the result has bytes."""
        if shapes := self.shapes["methods"].get(method):
            asked = {"$base64": True} if self.shapes["table"][shapes["result"]]["has_bytes"] else {}
            arguments = {**asked, **self._convert({shapes["arguments"]}, arguments, _encode_bytes)}
        return _to_json(arguments).encode()

    def decode_answer(self, method: str, answer: dict[str, Any]) -> dict[str, Any]:
        for member, shape in ("ok", "result"), ("error", "error"):
            if member in answer and (shapes := self.shapes["methods"].get(method)):
                return {member: self._convert({shapes[shape]}, answer[member], _decode_bytes)}
        return answer

    def decode_event(self, event: Any) -> Any:
        return self._convert({self.shapes["event"]}, event, _decode_bytes) if "event" in self.shapes else event

    def _convert(self, candidates: set[int], value: Any, convert: Callable[[Any, bool], Any]) -> Any:
        """Returns a copy of `value`, which has one of the shapes `candidates`, with `convert` applied to its bytes."""
        shapes = [self.shapes["table"][shape] for shape in candidates]
        if not any(shape["has_bytes"] for shape in shapes):
            return value
        variants = [variant for shape in shapes for variant in shape["variants"]]
        kinds = {variant["kind"] for variant in variants}
        if "bytes" in kinds:
            value = convert(value, "text" not in kinds)
        if isinstance(value, list | tuple) and "list" in kinds:
            lists = [one for one in variants if one["kind"] == "list"]
            return [
                self._convert({one["first"][at] if one["first"][at:] else one["rest"] for one in lists}, item, convert)
                for at, item in enumerate(value)
            ]
        if isinstance(value, Mapping):
            objects = [one for one in variants if one["kind"] == "object"]
            objects = [one for one in objects if self._fits(one, value)] or objects
            return {
                name: self._convert({one["fields"].get(name, one["rest"]) for one in objects}, member, convert)
                for name, member in value.items()
            }
        return value

    def _fits(self, variant: dict[str, Any], value: Mapping[str, Any]) -> bool:
        """Whether `value` has all required fields of `variant`, and the right word in each tag."""
        for name, shape in variant["fields"].items():
            match self.shapes["table"][shape]["variants"], value.get(name):
                case [{"words": words}], str(word) if words and word not in words:
                    return False
        return all(name in value for name in variant["required"])


def _encode_bytes(value: Any, allows_base64: bool) -> Any:
    is_bytes = isinstance(value, bytes | bytearray | memoryview)
    return base64.b64encode(value).decode() if is_bytes and allows_base64 else value


def _decode_bytes(value: Any, allows_base64: bool) -> Any:
    if isinstance(value, str) and allows_base64:
        return base64.b64decode(value)
    is_bytes = isinstance(value, list) and all(type(item) is int and 0 <= item < 256 for item in value)
    return bytes(value) if is_bytes else value


def _to_json(value: Any) -> str:
    """Like `json.dumps`, but writes bytes as lists of numbers."""

    def as_list(item: Any) -> list[int]:
        if not isinstance(item, bytes | bytearray | memoryview):
            raise TypeError(f"a value of the type {type(item).__name__} can't be sent as JSON")
        return list(bytes(item))

    return json.dumps(value, default=as_list)


def _asked_pause(error: Exception) -> float:
    """Returns the seconds to wait after the error of an attempt. Raises the error if another attempt can't help."""
    if isinstance(error, _NoAnswerError):
        # The random part keeps refused clients from returning all at once.
        return error.retry_after * random.SystemRandom().uniform(1, 1.5)
    if isinstance(error, OSError | EOFError | zlib.error | http.client.HTTPException):
        return 0
    raise error


def _parse_endpoint(endpoint: str) -> urllib.parse.SplitResult:
    endpoint = endpoint.strip().rstrip("/")
    return urllib.parse.urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")


def _proxy_for(host: str) -> urllib.parse.SplitResult | None:
    """Returns the proxy that the environment variable HTTPS_PROXY names. Private addresses are reached without one."""
    proxy = urllib.request.getproxies().get("https")
    with contextlib.suppress(ValueError):
        if ipaddress.ip_address(host).is_private:
            return None
    if not proxy or host == "localhost" or urllib.request.proxy_bypass(host):
        return None
    return _parse_endpoint(proxy)


def _answer_of(response: http.client.HTTPResponse, text: str) -> dict[str, Any]:
    """Parses the answer to a call or a query. After spaces, its member `status` replaces the status of the response."""
    try:
        answer = json.loads(text)
        status = answer.pop("status", response.status)
        answer.pop("position", None)
    except (ValueError, AttributeError):  # it isn't JSON, or no object
        answer, status = {}, response.status
        # If a node dies, proxies that speak HTTP/1.0 to the node end its response as if it were complete.
        if status == http.client.OK and text.lstrip()[:1] in ("", "{"):
            raise _NoAnswerError("the response is incomplete") from None
    if status in NO_ANSWER:
        why = json.dumps(answer) if answer else _describe(response, text)
        raise _NoAnswerError(why, _retry_after(response, status))
    if not answer:
        raise ValueError(_describe(response, text))
    return cast("dict[str, Any]", answer)


def _retry_after(response: http.client.HTTPResponse, status: int) -> float:
    """Returns the seconds that a refusal asks to wait. A refusal after spaces has no header for that."""
    if status == http.client.TOO_MANY_REQUESTS and response.status == http.client.OK:
        return 1
    seconds = (response.getheader("Retry-After") or "").strip()
    return min(float(seconds), RETRY_AFTER_SECONDS_MAX) if seconds.isdecimal() else 0


def _text_of(
    response: http.client.HTTPResponse, end: float = math.inf, on_life: Callable[[], None] = lambda: None
) -> str:
    """Reads a response. If it still has nothing but spaces at the time `end`, raises TimeoutError."""
    while (first := response.read(1)) == b" ":
        if time.monotonic() > end:
            raise TimeoutError("the node is still executing the call")
        on_life()
    parts = [first]
    while parts[-1]:
        on_life()
        parts.append(response.read1(1 << 16))
    body = b"".join(parts) + response.read()  # this read frees the connection for the next request
    if response.length:
        raise http.client.IncompleteRead(body, response.length)
    if response.getheader("Content-Encoding") == "gzip":
        body = gzip.decompress(body)
    return body.decode(errors="replace")


def _describe(response: http.client.HTTPResponse, text: str) -> str:
    """Describes a response by its status, and the address or the first line of text in it."""
    text = re.sub("<[^>]*>", "\n", text) if text.lstrip().startswith("<") else text
    lines = (line.strip() for line in [response.getheader("Location") or "", *html.unescape(text).splitlines()])
    return f"{response.status} {response.reason}: {next(filter(None, lines), 'an empty answer')[:500]}"


def _result(answer: dict[str, Any]) -> Any:
    if "ok" in answer:
        return answer["ok"]
    if "error" in answer:
        raise RefusedError(answer["error"])
    if str(answer.get("invalid")).startswith(KEY_SPENT):
        raise AlreadyExecutedError(answer["invalid"])
    raise ValueError(json.dumps(answer))


class Stream:
    """A stream of messages, each with an id. If the node fails, the stream continues at another one."""

    def __init__(self, cluster: Cluster, path: str, last: str) -> None:
        self.cluster = cluster
        self.path = path
        self.last = last  # id of the last message
        self.at = 0  # number of the node that sends the messages
        self.response: http.client.HTTPResponse | None = None

    def _part(self) -> str:
        """Returns the data of the next message, and stores its id. "" means no data, or a broken stream."""
        data: list[str] = []
        last = self.last
        try:
            response = self.response or self._open()
            for line in iter(response.readline, b""):
                field, _, value = line.decode().rstrip("\n").partition(": ")
                if field == "id":
                    last = value
                elif field == "data":
                    data.append(value)
                elif not field:
                    self.last = last
                    return "\n".join(data)
        except (OSError, http.client.HTTPException):
            pass  # handled like the end of the stream
        self.response = None
        self.cluster._leave(self.at)  # the node may be running, but disconnected from the others
        return ""

    def _request(self) -> tuple[dict[str, str], bytes | None]:
        """Returns the headers and the body of the request for messages after the last one."""
        raise NotImplementedError

    def _open(self) -> http.client.HTTPResponse:
        headers, body = self._request()

        def once(attempt: _Attempt) -> tuple[int, http.client.HTTPResponse]:
            _, response = self.cluster._send(attempt, self.path, headers, body)
            attempt.is_kept = False
            attempt.expect(STREAM_SILENCE_SECONDS)
            is_stream = (response.getheader("Content-Type") or "").startswith("text/event-stream")
            # A page with the status 200 comes from a proxy, for example to ask for a login to the network.
            if response.status in NO_ANSWER or (response.status == http.client.OK and not is_stream):
                raise _NoAnswerError(_describe(response, _text_of(response)))
            return attempt.at, response

        # A new stream fails after the deadline, like a call. One that has started is retried for ever.
        end = math.inf if self.last else time.monotonic() + self.cluster.deadline
        self.at, response = self.cluster._repeat("", once, end)
        if response.status != http.client.OK:
            raise ValueError(_describe(response, _text_of(response)))
        self.response = response
        return response


class Events(Stream, Iterator[tuple[Any, str]]):
    """The events of a topic, each with its id. Pass the last id to `subscribe` to continue after that event."""

    def __init__(self, cluster: Cluster, topic: str, last: str) -> None:
        super().__init__(cluster, f"/v1/events/{urllib.parse.quote(topic, safe='')}", last)
        while not self.last:  # until a node has confirmed where the subscription starts
            self._part()

    def __next__(self) -> tuple[Any, str]:
        while True:
            data = self._part()
            if data:
                return self.cluster._codec.decode_event(json.loads(data)), self.last

    def _request(self) -> tuple[dict[str, str], bytes | None]:
        return {"Last-Event-ID": self.last} if self.last else {}, None


class LiveResults(Stream, Iterator[T], Generic[T]):
    """The current result of a query, and then each new one. A result never comes after a newer one.

    Results that follow each other quickly may be skipped, but never the latest one. If the query fails, the iteration
    raises the error, such as RefusedError. The next iteration waits for another result. `last` is the log position of
    the last result: pass it to `subscribe` to get the events after it.
    """

    def __init__(self, cluster: Cluster, method: str, arguments: Mapping[str, Any]) -> None:
        super().__init__(cluster, f"/v1/query/{method}", "")
        self.method = method
        self.arguments = cluster._codec.encode_arguments(method, arguments)
        self.known = ""  # the last answer, to skip it if another node repeats it

    def __next__(self) -> T:
        while True:
            data = self._part()
            if data and data != self.known:
                self.known = data
                return cast("T", _result(self.cluster._codec.decode_answer(self.method, json.loads(data))))

    def _request(self) -> tuple[dict[str, str], bytes | None]:
        # Accept JSON too: then a node that can't serve now returns an error status, and not an empty stream.
        headers = {"Accept": "text/event-stream, application/json", "Content-Type": "application/json"}
        return headers, self.arguments
