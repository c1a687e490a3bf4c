// Books 200 seats while nodes are killed. Checks that the event for each seat arrives once and in order, and watches how
// many seats are free.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"hall"
)

func main() {
	ctx := context.Background()
	service := hall.Hall{Cluster: hall.Cluster{Endpoints: strings.Split(os.Args[1], ",")}}
	events, err := service.Subscribe(ctx, "seats", "")
	if err != nil {
		log.Fatal(err)
	}
	var seats []string
	for at := 0; at < 200; at++ {
		seats = append(seats, fmt.Sprintf("%d-%d", at/10+1, at%10+1))
	}
	watched := make(chan []uint64)
	go func() {
		results := service.WatchFree()
		defer results.Close()
		var free []uint64
		for len(free) == 0 || free[len(free)-1] != uint64(1000-len(seats)) {
			left, err := results.Next(ctx)
			if err != nil {
				log.Fatal(err)
			}
			free = append(free, left)
		}
		watched <- free
	}()
	heard := make(chan string)
	go func() {
		for range seats {
			var event hall.Event
			if err := events.Next(ctx, &event); err != nil {
				log.Fatal(err)
			}
			heard <- event.Changed.Seat
		}
	}()
	go func() {
		for _, seat := range seats {
			if booking, err := service.Book(ctx, seat, "ann"); err != nil || booking.Name != "ann" {
				log.Fatal(seat, booking, err)
			}
			fmt.Println(seat)
		}
	}()
	for _, seat := range seats {
		if told := <-heard; told != seat {
			log.Fatalf("events came otherwise: %s and not %s", told, seat)
		}
	}
	free := <-watched
	for at := 1; at < len(free); at++ {
		if free[at] >= free[at-1] {
			log.Fatal("a result came twice, or went back in time: ", free)
		}
	}
	if all, err := service.Seats(ctx); err != nil || len(all) != len(seats) {
		log.Fatal("seats are missing: ", all, err)
	}
	if rows, err := service.Rows(ctx); err != nil || len(rows[20]) != 10 || rows[20][0].B != "ann" {
		log.Fatal("row 20 is incomplete: ", rows, err)
	}
	var refused *hall.RefusedError
	if _, err := service.Book(ctx, "1-1", "bob"); !errors.As(err, &refused) || string(refused.Reason) != `"taken"` {
		log.Fatal("not refused: ", err)
	}
	fmt.Println("all is well")
}
