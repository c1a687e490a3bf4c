// Sends bytes to the service `album`, and checks each way by which they come back.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"reflect"

	"album"
)

func expectEqual(found, expected any, err error) {
	if err != nil || !reflect.DeepEqual(found, expected) {
		log.Panicf("found %.100s, %v", found, err)
	}
}

func main() {
	ctx, service := context.Background(), album.Album{Cluster: album.Cluster{Endpoints: os.Args[1:]}}
	events, err := service.Subscribe(ctx, "uploads", "")
	expectEqual(nil, nil, err)
	small := []byte{251, 255}
	_, err = service.Upload(ctx, small)
	expectEqual(nil, nil, err)
	var event album.Event
	err = events.Next(ctx, &event)
	expectEqual(event.Uploaded, &album.Uploaded{Head: small}, err)

	var refused *album.RefusedError
	_, err = service.Upload(ctx, small[1:])
	expectEqual(errors.As(err, &refused), true, nil)
	var reason album.TooShort
	err = json.Unmarshal(refused.Reason, &reason)
	expectEqual(reason.Picture, small[1:], err)

	page := album.Page{
		Cover:  &small,
		Photos: [][]byte{small, {}},
		Stamps: map[string][]byte{"first": small},
		Notes:  []album.Note{album.Note(`{"kind":"file","data":[251,255]}`)},
		Labels: []album.Label{album.Label(`"AAAA"`), album.Label(`[251,255]`)},
	}
	echoed, err := service.Echo(ctx, page)
	expectEqual(echoed, page, err)

	picture := make([]byte, 700_000)
	for at := range picture {
		picture[at] = byte(at * 7)
	}
	_, err = service.Upload(ctx, picture)
	expectEqual(nil, nil, err)
	found, err := service.Picture(ctx)
	expectEqual(found, picture, err)
	found, err = service.WatchPicture().Next(ctx)
	expectEqual(found, picture, err)
}
