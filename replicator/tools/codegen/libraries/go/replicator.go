// Package replicator calls a replicated service over HTTP. It needs Go 1.19 or later, and nothing else.
//
// Each call has a key. If no response arrives, the call is repeated with the same key at another node, and the cluster
// executes it only once. The client switches to another node if one sends nothing for 3 seconds. Nodes send a heartbeat
// each second while they execute a call, and large requests get more time, because the line may be slow. A silent
// node may just be slow too, so its answer still counts.
package replicator

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	mathrand "math/rand"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// silence is how long a node may be silent, before the next one is tried. Only tests change it.
var silence = 3 * time.Second

const (
	keptSilence   = time.Minute     // how long a silent request may stay open: no node works longer on a call
	streamSilence = 8 * time.Second // how long a stream may be silent: nodes send a heartbeat every 3 seconds
	slowestLine   = 16_000          // bytes per second of the slowest line that isn't taken for a silent node
	pause         = 50 * time.Millisecond
	longest       = 10 * time.Second // maximum delay between attempts to open a stream
	longestAsked  = time.Minute      // the longest pause that a node or proxy can ask for
)

// automaticKeyTime is how long an automatic key is sent. The cluster may forget such a key after five minutes.
const automaticKeyTime = 2 * time.Minute

var errOutdatedKey = errors.New("an automatic key can be repeated for only two minutes, so give such calls a key of your own")

// isOutdated reports whether a key is automatic, and too old to be sent.
func isOutdated(key string) bool {
	var made int64
	_, err := fmt.Sscanf(key, "$auto:%d:", &made)
	return err == nil && time.Since(time.Unix(made, 0)) > automaticKeyTime
}

// RefusedError contains the error that a method has returned. The call has changed nothing.
type RefusedError struct{ Reason json.RawMessage }

func (refused *RefusedError) Error() string { return string(refused.Reason) }

// UnansweredError means that no node has responded in time. The call may have been executed, or may be executed later.
// Repeat it with the same key to get its result. An automatic key can be repeated for two minutes, and a key of your own
// for a day.
type UnansweredError struct {
	Key string
	Why string
}

func (unanswered *UnansweredError) Error() string {
	return "no node has answered in time: " + unanswered.Why
}

// ErrAlreadyExecuted means that a call with this key has succeeded, but its result isn't available, for example after a
// logout. Its text is how the node's answer begins.
var ErrAlreadyExecuted = errors.New("a call with this idempotency key was executed already")

// Cluster is a client of a cluster. Every node can handle every call.
type Cluster struct {
	// Endpoints are client addresses of nodes, such as 127.0.0.1:7101 or https://n1.example.org:7101.
	Endpoints []string
	// Token is a bearer token, if the nodes require one. `replicator certificates token` creates it.
	Token string
	// Deadline is how long a call is repeated without a response. 0 means 30 seconds.
	Deadline time.Duration
	// Client is the HTTP client. Its Transport needs the authority of the nodes' certificates, if that is a private one.
	Client http.Client
	at     atomic.Uint64
}

type keyOfCall struct{}

// WithKey sets the key of the calls with this context. A call with a key that was used before returns the first result,
// and isn't executed again.
func WithKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, keyOfCall{}, key)
}

// Call executes a method exactly once, and stores its result in `result`.
func (cluster *Cluster) Call(ctx context.Context, method string, arguments, result any) error {
	if key, ok := ctx.Value(keyOfCall{}).(string); ok {
		return cluster.CallOnce(ctx, key, method, arguments, result)
	}
	key := make([]byte, 16)
	if _, err := rand.Read(key); err != nil {
		return err
	}
	prefix := "" // With a long deadline, the call gets a key that holds for a day.
	if cluster.Deadline <= automaticKeyTime/2 {
		prefix = fmt.Sprintf("$auto:%d:", time.Now().Unix())
	}
	return cluster.CallOnce(ctx, prefix+hex.EncodeToString(key), method, arguments, result)
}

// CallOnce is like Call, with the caller's key. A repeated call returns the first result, and isn't executed again.
func (cluster *Cluster) CallOnce(ctx context.Context, key, method string, arguments, result any) error {
	if isOutdated(key) {
		return fmt.Errorf("the call may have been executed before: %w", errOutdatedKey)
	}
	return cluster.ask(ctx, "call/"+method, key, arguments, result)
}

// Query executes a read-only method. Its result includes all changes that were acknowledged before.
func (cluster *Cluster) Query(ctx context.Context, method string, arguments, result any) error {
	return cluster.ask(ctx, "query/"+method, "", arguments, result)
}

func (cluster *Cluster) ask(ctx context.Context, path, key string, arguments, result any) error {
	body, err := json.Marshal(arguments)
	if err != nil {
		return err
	}
	// Because of `Heartbeats`, the node sends a space each second until it has the answer. The empty key lets net/http
	// repeat a query if an idle connection was closed.
	header := http.Header{"Content-Type": {"application/json"}, "Heartbeats": {"1"}, "Idempotency-Key": nil}
	if key != "" {
		header.Set("Idempotency-Key", key)
	}
	end := cluster.deadline().Add(sendingTime(body))
	answer, err := cluster.untilAnswered(ctx, key, end, func(ctx context.Context, try *attempt) (bool, error) {
		response, err := cluster.send(ctx, http.MethodPost, try, path, header, body, silence)
		if err != nil {
			return false, err
		}
		defer response.Body.Close()
		text, err := readAnswer(response.Body, end)
		if err != nil {
			return false, err
		}
		if json.Unmarshal(text, &try.answer) != nil {
			// If a node dies, proxies that speak HTTP/1.0 to the node end its response as if it were complete.
			isCut := response.StatusCode == http.StatusOK && (len(text) == 0 || text[0] == '{')
			return !isCut, describe(response, text)
		}
		// After spaces, a member of the answer replaces the status of the response.
		var status int
		if json.Unmarshal(try.answer["status"], &status) == nil && isTemporary(status) {
			err = errors.New(strings.TrimSpace(string(text)))
			if status == http.StatusTooManyRequests { // such an answer has no header Retry-After
				err = &busyError{err, time.Second}
			}
			return false, err
		}
		return true, nil
	})
	if err != nil {
		return err
	}
	return resultOf(answer, path, result)
}

// readAnswer reads an answer. If it still has nothing but spaces at the time `end`, it returns an error.
func readAnswer(body io.Reader, end time.Time) ([]byte, error) {
	reader := bufio.NewReader(body)
	for {
		first, err := reader.ReadByte()
		if err == io.EOF {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		if first != ' ' {
			reader.UnreadByte()
			return io.ReadAll(reader)
		}
		if time.Now().After(end) {
			return nil, errors.New("the node is still executing the call")
		}
	}
}

// resultOf stores the value of an answer in `result`, or returns its error.
func resultOf(answer map[string]json.RawMessage, path string, result any) error {
	if value, ok := answer["ok"]; ok {
		return json.Unmarshal(value, result)
	}
	if reason, refused := answer["error"]; refused {
		return &RefusedError{reason}
	}
	if invalid, spent := strings.Trim(string(answer["invalid"]), `"`), ErrAlreadyExecuted.Error(); strings.HasPrefix(invalid, spent) {
		return fmt.Errorf("%s: %w%s", path, ErrAlreadyExecuted, invalid[len(spent):])
	}
	why := append(answer["invalid"], answer["failed"]...)
	if len(why) == 0 { // it isn't a node's answer
		why, _ = json.Marshal(answer)
	}
	return fmt.Errorf("%s: %s", path, why)
}

// leave switches from this node to the next one, unless another call has done so already.
func (cluster *Cluster) leave(node uint64) {
	at, nodes := cluster.at.Load(), uint64(len(cluster.Endpoints))
	if at%nodes == node%nodes {
		cluster.at.CompareAndSwap(at, at+1)
	}
}

// node returns the number and the endpoint of the current node.
func (cluster *Cluster) node() (uint64, string) {
	at := cluster.at.Load()
	endpoint := strings.TrimRight(strings.TrimSpace(cluster.Endpoints[at%uint64(len(cluster.Endpoints))]), "/")
	if !strings.Contains(endpoint, "://") {
		endpoint = "http://" + endpoint
	}
	return at, endpoint
}

func (cluster *Cluster) deadline() time.Time {
	if cluster.Deadline == 0 {
		return time.Now().Add(30 * time.Second)
	}
	return time.Now().Add(cluster.Deadline)
}

// sendingTime returns how long a request of this size may take to reach the node.
func sendingTime(body []byte) time.Duration {
	return time.Duration(len(body)) * time.Second / slowestLine
}

// attempt is a request to one node.
type attempt struct {
	node     uint64
	endpoint string
	grace    time.Duration             // how long the request stays open while the node counts as silent
	silentAt atomic.Pointer[time.Time] // when the node counts as silent
	answer   map[string]json.RawMessage
	isFinal  bool // whether another attempt can't change the answer or the error
	err      error
}

// expect gives the node the time `limit` for its next sign of life. It returns when to cancel the request.
func (try *attempt) expect(limit time.Duration) time.Duration {
	silentAt := time.Now().Add(limit)
	try.silentAt.Store(&silentAt)
	return limit + try.grace
}

// attempts are the open attempts of a call.
type attempts map[*attempt]bool

// add adds an attempt at a node. One attempt for each node stays open if the node is silent.
func (open attempts) add(node uint64, endpoint string) *attempt {
	try := &attempt{node: node, endpoint: endpoint, grace: keptSilence}
	for other := range open {
		if other.endpoint == endpoint && other.grace > 0 {
			try.grace = 0
		}
	}
	try.expect(silence)
	open[try] = true
	return try
}

// untilSilent returns the time until all attempts may be silent. It is 0 if they are.
func (open attempts) untilSilent() (wait time.Duration) {
	for try := range open {
		if left := time.Until(*try.silentAt.Load()); left > wait {
			wait = left
		}
	}
	if wait > silence { // the long limit of an upload ends when the response begins
		return silence
	}
	return wait
}

// untilAnswered calls `once` with one node after the other, until any of these calls returns true or the time `end` has
// come. The next node is asked when all attempts have failed or are silent.
func (cluster *Cluster) untilAnswered(
	ctx context.Context, key string, end time.Time, once func(context.Context, *attempt) (bool, error),
) (map[string]json.RawMessage, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	open, ended := attempts{}, make(chan *attempt)
	run := func(try *attempt) {
		try.isFinal, try.err = once(ctx, try)
		select {
		case ended <- try:
		case <-ctx.Done():
		}
	}
	var newest *attempt // nil during the pause after it
	var pausedUntil time.Time
	var why error
	for {
		wait := open.untilSilent()
		if wait == 0 && newest != nil {
			if open[newest] {
				why = fmt.Errorf("%s: %w", newest.endpoint, errSilent)
				cluster.client().CloseIdleConnections() // the other connections to this node have probably died, too
			}
			if time.Now().After(end) {
				return nil, &UnansweredError{key, why.Error()}
			}
			cluster.leave(newest.node)
			newest, pausedUntil = nil, time.Now().Add(pauseAfter(why, end))
		}
		if wait == 0 {
			wait = time.Until(pausedUntil)
		}
		if wait <= 0 {
			if isOutdated(key) { // the computer has slept
				return nil, &UnansweredError{key, errOutdatedKey.Error()}
			}
			newest = open.add(cluster.node())
			go run(newest)
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-ctx.Done():
		case try := <-ended:
			timer.Stop()
			if try.isFinal {
				return try.answer, try.err
			}
			delete(open, try)
			why = try.err
		}
		if err := ctx.Err(); err != nil {
			if newest == nil {
				err = why
			}
			return nil, &UnansweredError{key, err.Error()}
		}
	}
}

// busyError is a refusal that says how long to wait before the next attempt at any node.
type busyError struct {
	error
	retryAfter time.Duration
}

// pauseAfter returns how long to wait after a failed attempt of a call that is repeated until `end`.
func pauseAfter(err error, end time.Time) time.Duration {
	var busy *busyError
	if !errors.As(err, &busy) {
		return pause
	}
	// The random part keeps refused clients from returning all at once.
	asked := time.Duration(float64(busy.retryAfter) * (1 + mathrand.Float64()/2))
	if left := time.Until(end); left < asked {
		asked = left
	}
	if asked < pause {
		return pause
	}
	return asked
}

// send sends a request to one node, and waits for the beginning of its response. After an error, another node or a
// later attempt may succeed. While the body is read, the node counts as silent after the time `silent`.
func (cluster *Cluster) send(
	ctx context.Context, method string, try *attempt, path string, header http.Header, body []byte,
	silent time.Duration,
) (*http.Response, error) {
	url := try.endpoint + "/v1/" + path
	ctx, cancel := context.WithCancel(ctx)
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		cancel()
		return nil, err
	}
	request.Header = header.Clone()
	// Web pages can't send this header. So the node answers whatever host name the endpoint has.
	request.Header.Set("Sec-Fetch-Site", "none")
	if cluster.Token != "" {
		request.Header.Set("Authorization", "Bearer "+cluster.Token)
	}
	timer := time.AfterFunc(try.expect(silence+sendingTime(body)), cancel)
	client := cluster.client()
	response, err := client.Do(request)
	if isInTime := timer.Stop(); err != nil {
		cancel()
		if !isInTime {
			client.CloseIdleConnections() // the other connections to this node have probably died, too
			err = fmt.Errorf("%s: %w", url, errSilent)
		}
		return nil, err
	}
	response.Body = &livelyBody{response.Body, cancel, timer, silent, try}
	if isTemporary(response.StatusCode) {
		err = readError(response)
		if seconds, invalid := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 31); invalid == nil {
			busy := &busyError{err, time.Duration(seconds) * time.Second}
			if busy.retryAfter > longestAsked {
				busy.retryAfter = longestAsked
			}
			err = busy
		}
		return nil, err
	}
	return response, nil
}

var errSilent = errors.New("the node is silent")

// livelyBody is the body of a response. A read fails if the node sends nothing for the time `silent` and the
// attempt's grace.
type livelyBody struct {
	io.ReadCloser
	cancel context.CancelFunc
	timer  *time.Timer
	silent time.Duration
	try    *attempt
}

func (body *livelyBody) Read(buffer []byte) (int, error) {
	body.timer.Reset(body.try.expect(body.silent))
	count, err := body.ReadCloser.Read(buffer)
	if isInTime := body.timer.Stop(); !isInTime && err != nil && err != io.EOF {
		err = errSilent
	}
	return count, err
}

func (body *livelyBody) Close() error {
	defer body.cancel()
	return body.ReadCloser.Close()
}

var (
	transport     http.RoundTripper
	transportOnce sync.Once
)

// client returns the HTTP client with our defaults for what the user hasn't set.
func (cluster *Cluster) client() *http.Client {
	client := cluster.Client
	if client.Transport == nil {
		transportOnce.Do(func() { transport = newTransport(http.DefaultTransport) })
		client.Transport = transport
	}
	if client.CheckRedirect == nil {
		client.CheckRedirect = func(next *http.Request, via []*http.Request) error {
			if next.Method != via[0].Method || len(via) == 10 { // a call would become a GET request without arguments
				return http.ErrUseLastResponse
			}
			return nil
		}
	}
	return &client
}

// newTransport returns a copy of the default transport for many calls at once. It uses HTTP/1.1: with HTTP/2, all calls
// would share one connection, and wait for it if it has died silently.
func newTransport(standard http.RoundTripper) http.RoundTripper {
	original, ok := standard.(*http.Transport)
	if !ok {
		return standard
	}
	transport := original.Clone()
	transport.MaxIdleConnsPerHost = transport.MaxIdleConns
	transport.IdleConnTimeout = 50 * time.Second // many proxies close idle connections after 60 seconds
	transport.ForceAttemptHTTP2 = false
	transport.TLSNextProto = map[string]func(string, *tls.Conn) http.RoundTripper{}
	if transport.TLSClientConfig != nil {
		transport.TLSClientConfig.NextProtos = nil
	}
	return transport
}

// isTemporary returns whether another node or a later attempt may give another answer than this HTTP status.
func isTemporary(status int) bool {
	switch status {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

var tag = regexp.MustCompile("<[^>]*>")

// describe returns an error with the status of a response, and the address or the first line of text in it.
func describe(response *http.Response, body []byte) error {
	text := strings.TrimSpace(string(body))
	if strings.HasPrefix(text, "<") {
		text = strings.TrimSpace(html.UnescapeString(tag.ReplaceAllString(text, "\n")))
	}
	if location := response.Header.Get("Location"); location != "" {
		text = location
	}
	line, _, _ := strings.Cut(text, "\n")
	return fmt.Errorf("%s: %.500s", response.Status, strings.TrimSpace(line))
}

// readError reads and closes a response that isn't an answer, and returns an error that describes it.
func readError(response *http.Response) error {
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return describe(response, text)
}

// messages is a stream of messages, each with an id. If the node fails, the stream continues at another one.
type messages struct {
	cluster   *Cluster
	path      string
	arguments any // of a query, or nil for events
	stream    *stream
	pause     time.Duration
	grace     time.Duration // additional time for opening a stream, which grows while nodes are silent
	why       string        // why the last attempt to open a stream has failed
	reading   chan part     // receives the result of the current read, which continues if its Next is cancelled, or nil

	// kept is an attempt to open the stream whose node is silent, and may still respond.
	kept atomic.Pointer[opening]
}

// opening is an attempt to open a stream. It has a response or an error once `done` is closed.
type opening struct {
	node     uint64
	done     chan struct{}
	cancel   context.CancelFunc
	response *http.Response
	err      error
}

// stream is an open event stream from one node.
type stream struct {
	node  uint64
	lines *bufio.Reader
	close func() error
}

// part is the result of a read: a message of the stream, or an error. Its `stream` is nil if the stream has failed.
type part struct {
	stream     *stream
	last, data string
	err        error
}

// Events is a subscription to a topic.
type Events struct {
	// Last is the id of the last event. Pass it to Subscribe to continue after that event.
	Last     string
	messages messages
}

// Subscribe subscribes to the events of a topic, from now on or after the event with the id `after`. All events arrive
// in order, even if the nodes are unreachable for a while. Close ends the subscription.
func (cluster *Cluster) Subscribe(ctx context.Context, topic, after string) (*Events, error) {
	path := "events/" + url.PathEscape(topic)
	events := &Events{Last: after, messages: messages{cluster: cluster, path: path, pause: pause}}
	for end := cluster.deadline(); events.Last == ""; { // until a node has confirmed where the subscription starts
		if _, err := events.messages.next(ctx, &events.Last); err != nil {
			events.Close()
			return nil, err
		}
		if events.Last == "" && time.Now().After(end) {
			events.Close()
			return nil, &UnansweredError{"", events.messages.why}
		}
	}
	return events, nil
}

// Next waits for the next event, and stores it in `event`: a struct with a field for each type of event. If ctx ends
// first, the following call of Next returns that event.
func (events *Events) Next(ctx context.Context, event any) error {
	for {
		data, err := events.messages.next(ctx, &events.Last)
		if err != nil {
			return err
		}
		if data != "" {
			return json.Unmarshal([]byte(data), event)
		}
	}
}

// Close ends the subscription.
func (events *Events) Close() { events.messages.close() }

// LiveResults are the results of a query: the current one, and then each new one. A result never comes after a newer
// one. Results that follow each other quickly may be skipped, but never the latest one. Close ends them.
type LiveResults[T any] struct {
	// Last is the log position of the last result. Pass it to Subscribe to get the events after it.
	Last     string
	messages messages
	known    string    // the last answer, to skip it if another node repeats it
	end      time.Time // deadline for the first result
}

// watch returns the results of a read-only method, now and after each change, even if the nodes are unreachable for a
// while.
func watch[T any](cluster *Cluster, method string, arguments any) *LiveResults[T] {
	return &LiveResults[T]{
		messages: messages{cluster: cluster, path: "query/" + method, arguments: arguments, pause: pause},
		end:      cluster.deadline(),
	}
}

// Next waits for the next result. If ctx ends first, the following call of Next returns that result. An error of the
// method, of the type *RefusedError, is a result too: the following call waits for another one.
func (results *LiveResults[T]) Next(ctx context.Context) (result T, err error) {
	for {
		data, err := results.messages.next(ctx, &results.Last)
		if err != nil {
			return result, err
		}
		if data != "" && data != results.known {
			results.known = data
			var answer map[string]json.RawMessage
			if err = json.Unmarshal([]byte(data), &answer); err == nil {
				err = resultOf(answer, results.messages.path, &result)
			}
			return result, err
		}
		if results.Last == "" && time.Now().After(results.end) {
			return result, &UnansweredError{"", results.messages.why}
		}
	}
}

// Close ends the results.
func (results *LiveResults[T]) Close() { results.messages.close() }

func (messages *messages) close() {
	if messages.stream != nil {
		messages.stream.close()
	}
	messages.cancelKept()
	// After a cancelled Next, a read may still open a stream.
	if reading := messages.reading; reading != nil {
		messages.reading = nil
		go func() {
			if read := <-reading; read.stream != nil {
				read.stream.close()
			}
			messages.cancelKept()
		}()
	}
}

func (messages *messages) cancelKept() {
	if kept := messages.kept.Swap(nil); kept != nil {
		kept.cancel()
	}
}

// next waits for the next message, stores its id in `last`, and returns its data.
func (messages *messages) next(ctx context.Context, last *string) (string, error) {
	if err := ctx.Err(); err != nil {
		return "", err
	}
	if messages.reading == nil {
		messages.reading = make(chan part, 1)
		go func(reading chan<- part, stream *stream, last string) {
			reading <- messages.read(stream, last)
		}(messages.reading, messages.stream, *last)
	}
	select {
	case <-ctx.Done():
		return "", ctx.Err()
	case read := <-messages.reading:
		messages.reading, messages.stream, *last = nil, read.stream, read.last
		return read.data, read.err
	}
}

// read reads the next message of the stream, or opens a stream if there is none. It may still run when Next is called
// again, so it must not modify fields that Next reads.
func (messages *messages) read(stream *stream, last string) part {
	if stream == nil {
		stream, err := messages.open(last)
		return part{stream: stream, last: last, err: err}
	}
	read := part{stream: stream, last: last}
	var data []string
	for {
		line, err := stream.lines.ReadString('\n')
		if err != nil {
			stream.close()
			messages.cluster.leave(stream.node) // the node may be running, but disconnected from the others
			return part{last: last}
		}
		field, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": ")
		switch field {
		case "id":
			read.last = value
		case "data":
			data = append(data, value)
		case "":
			read.data = strings.Join(data, "\n")
			return read
		}
	}
}

// open opens a stream at the current node. If that fails, it waits, and returns nil so that the next node is tried.
func (messages *messages) open(last string) (*stream, error) {
	header, method, body := http.Header{}, http.MethodGet, []byte(nil)
	if messages.arguments != nil {
		var err error
		if body, err = json.Marshal(messages.arguments); err != nil {
			return nil, err
		}
		method = http.MethodPost
		header.Set("Content-Type", "application/json")
		// Accept JSON too: then a node that can't serve now returns an error status, and not an empty stream.
		header.Set("Accept", "text/event-stream, application/json")
	} else if last != "" {
		header.Set("Last-Event-ID", last)
	}
	node, response, err := messages.request(method, header, body)
	if errors.Is(err, errSilent) && messages.grace < 3*silence { // after 10 seconds a node gives up by itself
		messages.grace = 2*messages.grace + silence
	}
	if err == nil && response.StatusCode == http.StatusOK &&
		!strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		// It is the page of a proxy, for example to ask for a login to the network.
		err = readError(response)
	}
	if err != nil {
		messages.why = err.Error()
		messages.cluster.leave(node)
		time.Sleep(messages.pause)
		if messages.pause *= 2; messages.pause > longest {
			messages.pause = longest
		}
		return nil, nil
	}
	messages.cancelKept()
	messages.pause, messages.grace = pause, 0
	if response.StatusCode != http.StatusOK {
		return nil, readError(response)
	}
	return &stream{node, bufio.NewReader(response.Body), response.Body.Close}, nil
}

// request asks the current node for a stream, and returns the first response with the number of its node. One request
// to a silent node stays open, so the response may be to an earlier request.
func (messages *messages) request(method string, header http.Header, body []byte) (uint64, *http.Response, error) {
	node, endpoint := messages.cluster.node()
	ctx, cancel := context.WithCancel(context.Background())
	newest := &opening{node: node, done: make(chan struct{}), cancel: cancel}
	go func() {
		try := &attempt{endpoint: endpoint, grace: keptSilence}
		newest.response, newest.err = messages.cluster.send(ctx, method, try, messages.path, header, body, streamSilence)
		try.grace = 0
		close(newest.done)
	}()
	timer := time.NewTimer(silence + sendingTime(body) + messages.grace)
	defer timer.Stop()
	for {
		var keptDone chan struct{}
		kept := messages.kept.Load()
		if kept != nil {
			keptDone = kept.done
		}
		select {
		case <-newest.done:
			return node, newest.response, newest.err
		case <-keptDone:
			messages.kept.Store(nil)
			if kept.err == nil {
				cancel()
				return kept.node, kept.response, nil
			}
		case <-timer.C:
			if !messages.kept.CompareAndSwap(nil, newest) {
				cancel()
			}
			messages.cluster.client().CloseIdleConnections() // the other connections to this node have probably died, too
			return node, nil, fmt.Errorf("%s/v1/%s: %w", endpoint, messages.path, errSilent)
		}
	}
}
