package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
)

const networkMethod = "wrk sends HTTP/1.1 requests from the machine, or from inside an instance. Outbound requests go to a server on the machine's " +
	"loopback address that is not a service, so the instance's relay copies them. The first row of each load has no part of Fairlead in its " +
	"path, and shows the machine's speed. A new connection's time runs from connecting to the end of one response, because the relay can " +
	"accept a connection before its destination does. The host runs as root, and everything shares the CPUs."

const bulkResponse = "SIZE=1048576"

// networkLoad is one way to run wrk, and the paths to run it on. The first path bypasses Fairlead.
type networkLoad struct {
	label  string
	flags  []string
	format func(requestsPerSecond float64) string
	paths  []path
}

// benchNetwork measures traffic into, between and out of instances.
func benchNetwork(ctx context.Context, b *bench) (*section, error) {
	bed, err := b.newTestbed(ctx)
	if err != nil {
		return nil, err
	}
	defer bed.close()
	images := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer images.Close()
	n := &namesBench{testbed: bed, script: filepath.Join(b.dir, "summary.lua"), image: images.Listener.Addr().String() + "/tools:1"}
	if err := n.pushTools(ctx); err != nil {
		return nil, err
	}
	loads, err := n.startNetworkLoads(ctx)
	if err != nil {
		return nil, err
	}
	t := table{labels: 2, head: []string{"load", "path", "measured"}}
	for _, l := range loads {
		rates, _, err := n.sampleInTurn(ctx, comparison{label: l.label, command: n.wrk(l.flags...), paths: l.paths})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", l.label, err)
		}
		for i, p := range l.paths {
			t.addRow(l.label, p.label, l.format(median(rates[i])))
		}
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf("%d interleaved rounds of %s. %s", b.runs, b.sampleDuration, networkMethod)}}, nil
}

func (n *namesBench) startNetworkLoads(ctx context.Context) ([]networkLoad, error) {
	c, err := n.startCallers(ctx, nil)
	if err != nil {
		return nil, err
	}
	err = runCommands(ctx, c,
		"deploy http --concurrency 1024 -- "+n.httpBackend,
		"deploy http-box --concurrency 1024 "+n.containerFlags()+" -- "+n.httpBackend,
		"deploy tcp --protocol tcp -- "+n.httpBackend)
	small, errSmall := n.startBackend(ctx)
	large, errLarge := n.startBackend(ctx, bulkResponse)
	if err := errors.Join(err, errSmall, errLarge); err != nil {
		return nil, err
	}
	process, container := caller{c, "process"}, caller{c, "container"}
	outbound := func(backend string) []path {
		return []path{
			{label: "direct, outside Fairlead", from: theMachine, address: backend},
			{label: "outbound from a process", from: process, address: backend},
			{label: "outbound from a container", from: container, address: "host.containers.internal:" + portOf(backend)},
		}
	}
	services := []path{
		{label: "gateway to a process", from: theMachine, address: c.gateway},
		{label: "gateway to a container", from: theMachine, address: c.gateway, host: "http-box.localhost"},
		{label: "by name, HTTP, between processes", from: process, address: "http:80"},
		{label: "by name, HTTP, between containers", from: container, address: "http-box:80"},
		{label: "by name, TCP, between processes", from: process, address: "tcp:80"},
	}
	return []networkLoad{
		{"requests/s on 32 connections", []string{"-c", "32"}, formatRate, slices.Concat(outbound(small), services)},
		{"MiB/s in 1 MiB responses on 4 connections", []string{"-c", "4"}, formatRate, outbound(large)},
		{"a new connection, one at a time", []string{"-c", "1", "-H", "Connection: close"}, formatPeriod, outbound(small)},
	}, nil
}

func formatRate(perSecond float64) string { return fmt.Sprintf("%.0f", perSecond) }

func formatPeriod(perSecond float64) string {
	return fmt.Sprintf("%.0f µs", float64(time.Second/time.Microsecond)/perSecond)
}
