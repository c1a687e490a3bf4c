// Calls a scripted node for several seats, and prints what the client makes of each answer.
//
// Arguments: the node, seats to call for at once, seats to call for one after the other, and one for a deadline of a
// second.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"hall"
)

// outcome returns the name of whoever has the seat, or the error.
func outcome(service *hall.Hall, seat string) string {
	booking, err := service.Book(context.Background(), seat, "ann")
	var refused *hall.RefusedError
	var unanswered *hall.UnansweredError
	switch {
	case errors.As(err, &refused):
		return seat + ": refused"
	case errors.As(err, &unanswered):
		return seat + ": unanswered"
	case err != nil:
		return seat + ": " + err.Error()
	}
	return seat + ": " + booking.Name
}

func main() {
	nodes, slow, others := os.Args[1:2], strings.Split(os.Args[2], ","), strings.Split(os.Args[3], ",")
	service := hall.Hall{Cluster: hall.Cluster{Endpoints: nodes}}
	outcomes := make([]string, len(slow))
	var calls sync.WaitGroup
	for at, seat := range slow {
		calls.Add(1)
		go func(at int, seat string) {
			defer calls.Done()
			outcomes[at] = outcome(&service, seat)
		}(at, seat)
	}
	calls.Wait()
	for _, seat := range others {
		outcomes = append(outcomes, outcome(&service, seat))
	}
	hasty := hall.Hall{Cluster: hall.Cluster{Endpoints: nodes, Deadline: time.Second}}
	fmt.Println(strings.Join(append(outcomes, outcome(&hasty, os.Args[4])), "\n"))
}
