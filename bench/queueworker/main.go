// Command queueworker completes tasks without doing any work, through the batched worker API.
package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

func main() {
	batch := flag.Int("batch", 100, "tasks per request")
	loops := flag.Int("loops", 1, "concurrent requests")
	gate := flag.String("gate", "", "start once this `file` exists")
	flag.Parse()
	for _, err := os.Stat(*gate); err != nil; _, err = os.Stat(*gate) {
		time.Sleep(5 * time.Millisecond)
	}
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: *loops}}
	for range *loops {
		go func() {
			var leases []string
			for {
				var err error
				if leases, err = exchange(client, leases, *batch); err != nil {
					log.Fatal(err)
				}
			}
		}()
	}
	select {}
}

// exchange completes the leased tasks and returns the leases of the next ones.
func exchange(client *http.Client, done []string, batch int) (leases []string, _ error) {
	body, err := json.Marshal(map[string]any{"complete": done, "lease": batch})
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequest(http.MethodPost, os.Getenv("FAIRLEAD_QUEUE_URL")+"/batch", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+os.Getenv("FAIRLEAD_SELF_TOKEN"))
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(resp.Body); err != nil {
		return nil, err
	} else if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", resp.Status, body)
	}
	var reply struct {
		Tasks []struct {
			Lease string
			Data  struct{ Num int }
		}
	}
	err = json.Unmarshal(body, &reply)
	for _, t := range reply.Tasks {
		leases = append(leases, t.Lease)
	}
	return leases, err
}
