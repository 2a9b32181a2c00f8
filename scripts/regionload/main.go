// Command regionload generates the load for `make demo-regions`. It sends requests to each REGION=ADDRESS
// argument until it is interrupted, and prints each region's share of the responses. A response must
// start with the name of the region that served it. The exit status is 1 if a request failed.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"
)

func main() {
	host := flag.String("host", "", "Host header of the requests")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var regions []string
	var senders sync.WaitGroup
	results := make(chan string) // the serving region, or "" for a failure
	for _, arg := range flag.Args() {
		region, address, _ := strings.Cut(arg, "=")
		regions = append(regions, region)
		senders.Go(func() {
			for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
				senders.Go(func() { results <- send(address, *host) })
			}
		})
	}
	go func() {
		senders.Wait()
		close(results)
	}()
	if requests, failed := report(regions, results); failed > 0 || requests == 0 {
		os.Exit(1)
	}
}

var client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}, Timeout: 30 * time.Second}

// send returns the region that served one request, or "" if it failed.
func send(address, host string) string {
	resp, err := client.Do(newRequest(address, host))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return ""
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		fmt.Fprintln(os.Stderr, resp.Status, string(body), err)
		return ""
	}
	region, _, _ := strings.Cut(string(body), " ")
	return region
}

func newRequest(address, host string) *http.Request {
	req, err := http.NewRequest(http.MethodGet, "http://"+address+"/", nil)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	req.Host = host
	return req
}

// report prints a line every two seconds, and the totals once results is closed.
func report(regions []string, results <-chan string) (requests, failed int) {
	start, tick := time.Now(), time.Tick(2*time.Second)
	served, recent := map[string]int{}, 0
	for {
		select {
		case region, open := <-results:
			if !open {
				fmt.Printf("\n%d requests, %d failed\n", requests, failed)
				return requests, failed
			}
			served[region]++
			requests, recent = requests+1, recent+1
			if region == "" {
				failed++
			}
		case <-tick:
			line := fmt.Sprintf("%4.0fs", time.Since(start).Seconds())
			for _, region := range regions {
				share := float64(served[region]) / float64(max(1, recent))
				line += fmt.Sprintf("   %s %3.0f%% %-14s", region, 100*share, strings.Repeat("#", int(20*share+0.5)))
			}
			fmt.Printf("%s   failed %d\n", line, failed)
			served, recent = map[string]int{}, 0
		}
	}
}
