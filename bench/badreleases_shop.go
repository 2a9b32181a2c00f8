package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
)

// shop runs services of command storefront, and visits them.
type shop struct {
	*cluster
	program   string
	transport *http.Transport
}

// releaseResult is what became of one release.
type releaseResult struct {
	entry            string // the service that was visited
	failed, repeated int    // visits
	// affected counts the visits to the affected page, from the first to the last that reached the release.
	affected            int
	undone, refused     bool // it is refused if it was undone before it had traffic
	undoneAfter         time.Duration
	reason, lastFailure string
}

// visit is one user's requests.
type visit struct {
	shop     *shop
	service  string
	number   int
	at       time.Time
	affected bool // it is for the page that the release affects
	unsafe   bool
	failure  error
}

// send returns the body of the response.
func (v *visit) send(ctx context.Context, method, path string, body io.Reader) string {
	ctx, cancel := context.WithTimeout(ctx, platformTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+v.shop.gateway+path, body)
	if err != nil {
		v.failure = err
		return ""
	}
	req.Host = v.service + ".localhost"
	req.Header.Set("Visit", strconv.Itoa(v.number))
	resp, err := v.shop.transport.RoundTrip(req)
	if err != nil {
		v.failure = err
		return ""
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d %q", resp.StatusCode, text)
	}
	v.failure = err
	return string(text)
}

func get(path string) func(*visit, context.Context) {
	return func(v *visit, ctx context.Context) { v.send(ctx, http.MethodGet, path, nil) }
}

func (v *visit) postCart(ctx context.Context) {
	v.unsafe = true
	v.send(ctx, http.MethodPost, cartPath, strings.NewReader("item=1"))
}

func (v *visit) getPageAndAsset(ctx context.Context) {
	if asset := v.send(ctx, http.MethodGet, "/", nil); v.failure == nil {
		v.send(ctx, http.MethodGet, asset, nil)
	}
}

// startVisits visits a service at the row's rate. stop returns the visits in order, once they have ended.
func (s *shop) startVisits(ctx context.Context, row badRelease, service string) (stop func() []*visit) {
	var visits []*visit
	var running sync.WaitGroup
	arriving, end := context.WithCancel(ctx)
	running.Go(func() {
		start, interval := time.Now(), time.Second/time.Duration(row.rate)
		for i := 0; sleep(arriving, time.Until(start.Add(time.Duration(i)*interval))) == nil; i++ {
			v, page := &visit{shop: s, service: service, number: i, at: time.Now(), affected: i%row.nth == 0}, get("/")
			if v.affected {
				page = row.page
			}
			visits = append(visits, v)
			running.Go(func() { page(v, ctx) })
		}
	})
	return sync.OnceValue(func() []*visit {
		end()
		running.Wait()
		return visits
	})
}

// observe deploys a service, and then the row's release under load.
func (s *shop) observe(ctx context.Context, row badRelease, service string) (r releaseResult, err error) {
	const lead, tail = 5 * time.Second, 2 * time.Second // of the load, before the release and after it is undone
	if r.entry, err = s.create(ctx, row, service); err != nil {
		return r, err
	}
	stop := s.startVisits(ctx, row, r.entry)
	defer stop()
	sleep(ctx, lead)
	began := time.Now()
	args := append([]string{"deploy", service, "--no-wait", "--env", "RELEASE=2", "--env", "FAULT=" + row.fault}, row.flags...)
	if _, err := s.runCLI(ctx, args...); err != nil {
		return r, err
	}
	failure, undoneAt, err := s.awaitFailure(ctx, service, row.window)
	if err := errors.Join(err, sleep(ctx, tail)); err != nil {
		return r, err
	}
	visits := stop()
	arrivals, err := s.arrivals(ctx, service)
	if err != nil {
		return r, err
	}
	r.undone, r.refused, r.reason = failure != nil, failure.GetFailedRequest().GetRehearsed(), failure.GetReason()
	first := r.count(visits, arrivals, began)
	switch {
	case !first.IsZero() && r.undone && !r.refused:
		r.undoneAfter = undoneAt.Sub(first)
	case first.IsZero() && !r.refused:
		return r, fmt.Errorf("no visit reached the release of %s: %s", service, r.reason)
	}
	fmt.Fprintf(os.Stderr, "%s: %d failed (%s). %s\n", service, r.failed, cmp.Or(r.lastFailure, "none"), r.reason)
	return r, nil
}

// create deploys the first release of a service, and its caller if the row has one. It returns the one to visit.
func (s *shop) create(ctx context.Context, row badRelease, service string) (entry string, _ error) {
	deploy := func(name, variable string) error {
		_, err := s.runCLI(ctx, "deploy", name, "--instances", "2", "--env", "RELEASE=1", "--env", variable, "--", s.program)
		return err
	}
	fault := ""
	if row.fault == "flaky" { // which is no regression
		fault = row.fault
	}
	if err := deploy(service, "FAULT="+fault); err != nil || !row.caller {
		return service, err
	}
	return service + "-front", deploy(service+"-front", "PRICES="+service)
}

// awaitFailure returns the service's failed change, and when an automatic rollback was recorded. The change is nil if
// there is none within the window, which opens when the release gets traffic.
func (s *shop) awaitFailure(ctx context.Context, service string, window time.Duration) (_ *pb.ServiceChange, undoneAt time.Time, _ error) {
	api := fairleadv1connect.NewServiceAPIServiceClient(s.apiClient(), "http://api")
	for end := time.Now().Add(window); time.Now().Before(end); sleep(ctx, time.Second) {
		resp, err := api.ListRevisions(ctx, &pb.ListRevisionsRequest{Service: service})
		if err != nil {
			return nil, undoneAt, err
		}
		changes := resp.GetChanges()
		if i := slices.IndexFunc(changes, func(c *pb.ServiceChange) bool { return c.GetState() == "failed" }); i >= 0 {
			return changes[i], changes[len(changes)-1].GetAt().AsTime(), nil
		}
		if changes[len(changes)-1].GetState() == "open" {
			end = time.Now().Add(window)
		}
	}
	return nil, undoneAt, nil
}

// arrival is a request that an instance has logged.
type arrival struct {
	release int
	at      time.Time
}

// arrivals returns those at a service, by the number of their visit.
func (s *shop) arrivals(ctx context.Context, service string) (map[int][]arrival, error) {
	log, err := s.runCLI(ctx, "logs", service, "--grep", "^visit ")
	if err != nil {
		return nil, err
	}
	all := map[int][]arrival{}
	for line := range strings.Lines(log) {
		var number, release int
		var at int64
		fields, ok := strings.CutPrefix(line, "visit ")
		if !ok { // it names the instance
			continue
		}
		if _, err := fmt.Sscan(fields, &number, &release, &at); err != nil {
			return nil, fmt.Errorf("cannot read the line %q in the log of %s: %w", line, service, err)
		}
		all[number] = append(all[number], arrival{release, time.Unix(0, at)})
	}
	return all, nil
}

// count sets the counts of the visits since the deploy began, and returns when the first of them reached the release.
func (r *releaseResult) count(visits []*visit, arrivals map[int][]arrival, began time.Time) (first time.Time) {
	affected := 0
	for _, v := range visits {
		if v.at.Before(began) {
			continue
		}
		own := arrivals[v.number]
		if v.failure != nil {
			r.failed++
			r.lastFailure = fmt.Sprintf("the last %.1f s after the deploy began, with %v", v.at.Sub(began).Seconds(), v.failure)
		}
		if v.unsafe && len(own) > 1 {
			r.repeated++
		}
		i := slices.IndexFunc(own, func(a arrival) bool { return a.release == 2 })
		if i >= 0 && first.IsZero() {
			first = own[i].at
		}
		if v.affected && !first.IsZero() {
			affected++
		}
		if i >= 0 {
			r.affected = affected
		}
	}
	return first
}
