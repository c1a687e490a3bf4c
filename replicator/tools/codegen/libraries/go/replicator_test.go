package replicator

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

func TestClosedStreamIsNotOpenedLater(t *testing.T) {
	cancelled, ended := make(chan bool), make(chan bool)
	node := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		<-cancelled // The client has given up before the stream begins.
		response.Header().Set("Content-Type", "text/event-stream")
		response.(http.Flusher).Flush()
		<-request.Context().Done()
		ended <- true
	}))
	cluster := &Cluster{Endpoints: []string{node.URL}}
	for name, open := range map[string]func(context.Context){
		"events": func(ctx context.Context) { cluster.Subscribe(ctx, "seats", "") },
		"results": func(ctx context.Context) {
			results := watch[int](cluster, "free", map[string]any{})
			results.Next(ctx)
			results.Close()
		},
	} {
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		open(ctx)
		cancel()
		cancelled <- true
		select {
		case <-ended:
		case <-time.After(10 * time.Second):
			t.Fatalf("%s: the stream stays open", name)
		}
	}
}

func TestPageOfProxyIsNoStream(t *testing.T) {
	requests := 0
	proxy := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		requests++
		response.Write([]byte("<title>Log in to the wireless network</title>"))
	}))
	cluster := &Cluster{Endpoints: []string{proxy.URL}, Deadline: 100 * time.Millisecond}
	_, err := cluster.Subscribe(context.Background(), "seats", "")
	if err == nil || err.Error() != "no node has answered in time: 200 OK: Log in to the wireless network" || requests > 3 {
		t.Fatal(requests, err)
	}
}

func TestAnswerOfSilentNodeCounts(t *testing.T) {
	defer func(before time.Duration) { silence = before }(silence)
	silence = 200 * time.Millisecond
	var requests atomic.Int32
	copyClosed := make(chan bool, 1000)
	node := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		io.ReadAll(request.Body)
		if requests.Add(1) == 1 {
			<-copyClosed // Only one silent attempt stays open.
			response.Write([]byte(`{"ok":5}`))
			return
		}
		<-request.Context().Done()
		copyClosed <- true
	}))
	defer node.Close() // It waits until all attempts are closed.
	cluster, result := &Cluster{Endpoints: []string{node.URL}}, 0
	if err := cluster.Call(context.Background(), "pay", nil, &result); err != nil || result != 5 {
		t.Fatal(result, err)
	}
}

func TestStreamOfSilentNodeCounts(t *testing.T) {
	defer func(before time.Duration) { silence = before }(silence)
	silence = 200 * time.Millisecond
	var requests atomic.Int32
	repeated := make(chan bool, 1000)
	node := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		if requests.Add(1) == 1 {
			<-repeated
			response.Header().Set("Content-Type", "text/event-stream")
			response.Write([]byte("id: 7\n\n"))
			return
		}
		repeated <- true
		<-request.Context().Done()
	}))
	defer node.Close() // It waits until all attempts are closed.
	events, err := (&Cluster{Endpoints: []string{node.URL}}).Subscribe(context.Background(), "seats", "")
	if err != nil || events.Last != "7" {
		t.Fatal(events, err)
	}
	events.Close()
}

func TestUsedKeyHasAnErrorOfItsOwn(t *testing.T) {
	for why, expected := range map[string]bool{
		`"a call with this idempotency key was executed already, and its answer is no longer stored"`: true,
		`"which method?"`: false,
	} {
		err := resultOf(map[string]json.RawMessage{"invalid": []byte(why)}, "call/pay", nil)
		if err == nil || errors.Is(err, ErrAlreadyExecuted) != expected {
			t.Errorf("%s: %v", why, err)
		}
	}
}
