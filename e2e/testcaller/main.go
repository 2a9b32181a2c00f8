// Command testcaller is a resolver client for the end-to-end tests. It calls a service in a loop,
// printing the first occurrence of each outcome and running totals.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

func main() {
	state := flag.String("state", "", "state directory, preserved between runs")
	service := flag.String("service", "", "service to call")
	workers := flag.Int("workers", 4, "number of concurrent workers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	r, err := resolver.Open(ctx, resolver.Config{StateDir: *state, Services: []string{*service}})
	if err != nil {
		fmt.Println("cannot open the resolver:", err)
		os.Exit(1)
	}
	client := &http.Client{Transport: httpresolver.New(r), Timeout: 10 * time.Second}
	if got, err := r.Resolve(*service); err == nil {
		fmt.Println("opened with a view from", got.Source)
	}

	if err := r.Await(ctx, *service); err != nil { // the service may not be deployed yet
		fmt.Println(err)
	}

	c := &outcomeCounts{byOutcome: map[string]int{}}
	var wg sync.WaitGroup
	for range *workers {
		wg.Go(func() {
			for ctx.Err() == nil {
				c.add(call(client, "http://"+*service+"/"))
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	go func() { // tests poll these totals
		for range time.Tick(time.Second) {
			c.print("so far")
		}
	}()
	wg.Wait()
	c.print("total")
	s := r.Status()
	fmt.Printf("connected %v, last contact %s ago, warnings %q, panics %d\n", s.Connected, s.Age, s.Warnings, s.Panics)
	if err := r.Close(); err != nil {
		fmt.Println("cannot close the resolver:", err)
	}
}

// call sends one request and returns its status or error as text.
func call(client *http.Client, url string) string {
	resp, err := client.Get(url)
	if err != nil {
		return "failed: " + err.Error()
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return "failed: " + err.Error()
	}
	return resp.Status
}

// outcomeCounts tallies requests by HTTP status or error text.
type outcomeCounts struct {
	mu        sync.Mutex
	byOutcome map[string]int
}

func (c *outcomeCounts) add(outcome string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byOutcome[outcome]++; c.byOutcome[outcome] == 1 {
		fmt.Println("first", outcome)
	}
}

func (c *outcomeCounts) print(label string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Println(label, c.byOutcome)
}
