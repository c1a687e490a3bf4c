// Prints how many seats are free, now and after each change.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"hall"
)

func main() {
	service := hall.Hall{Cluster: hall.Cluster{Endpoints: strings.Split(os.Args[1], ",")}}
	results := service.WatchFree()
	defer results.Close()
	for {
		free, err := results.Next(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(free)
	}
}
