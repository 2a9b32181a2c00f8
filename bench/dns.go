package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

const (
	minDNSRatio  = 1.5 // of CoreDNS's queries per second
	dnsServices  = 100
	dnsEndpoints = 5 // of each service
)

// benchDNS compares `fairlead up --dns` with CoreDNS, which serves the same records from a zone file.
func benchDNS(ctx context.Context, b *bench) (*section, error) {
	free, err := freeAddresses(2)
	if err != nil {
		return nil, err
	}
	ours, theirs := free[0], free[1]
	c, err := b.startCluster(ctx, "--dns", ours)
	if err != nil {
		return nil, err
	}
	defer c.close()
	if err := createDNSRecords(ctx, c, portOf(theirs)); err != nil {
		return nil, err
	}
	coredns, err := startProcess(nil, "coredns", "-conf", filepath.Join(c.data, "Corefile"))
	if err != nil {
		return nil, err
	}
	defer coredns.stop()
	if err := coredns.awaitPort(ctx, theirs); err != nil {
		return nil, err
	}
	t := table{head: []string{"query", "Fairlead, queries/s", "CoreDNS, queries/s", "ratio", "target", "met"}}
	for _, qtype := range []string{"A", "SRV"} {
		rates, err := b.compareDNS(ctx, c, qtype, [2]string{ours, theirs})
		if err != nil {
			return nil, err
		}
		ratio := ratios(rates[0], rates[1])
		t.addRow(qtype, formatMedianRange(rates[0], "%.0f"), formatMedianRange(rates[1], "%.0f"),
			formatMedianRange(ratio, "%.2f"), fmt.Sprintf("≥ %.1f", minDNSRatio), formatMet(median(ratio) >= minDNSRatio))
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"dnsperf over UDP with EDNS0, on the same machine; %d services with %d endpoints each. %s uses only the `file` plugin.",
		dnsServices, dnsEndpoints, regexp.MustCompile(`CoreDNS-\S+`).FindString(coredns.out.String()))}}, nil
}

// createDNSRecords creates the services, and writes a Corefile and zone file with the same records.
func createDNSRecords(ctx context.Context, c *cluster, corednsPort string) error {
	var zone strings.Builder
	zone.WriteString("$ORIGIN fairlead.internal.\n$TTL 5\n@ SOA 127-0-0-1.ip hostmaster 1 3600 600 86400 5\n")
	for i := range dnsServices {
		args := []string{"set", fmt.Sprint("service-", i), "health.profile.outcomes=true"} // nothing listens
		for j := range dnsEndpoints {
			args = append(args, fmt.Sprintf("endpoints+=127.1.%d.%d:8080", i, j+1))
			fmt.Fprintf(&zone, "service-%[1]d A 127.1.%[1]d.%[2]d\n"+
				"service-%[1]d SRV 0 65535 8080 127-1-%[1]d-%[2]d.ip\n127-1-%[1]d-%[2]d.ip A 127.1.%[1]d.%[2]d\n", i, j+1)
		}
		if _, err := c.runCLI(ctx, args...); err != nil {
			return err
		}
	}
	zoneFile := filepath.Join(c.data, "zone")
	if err := os.WriteFile(zoneFile, []byte(zone.String()), 0o644); err != nil {
		return err
	}
	corefile := fmt.Sprintf("fairlead.internal:%s {\nbind 127.0.0.1\nfile %s\n}\n", corednsPort, zoneFile)
	return os.WriteFile(filepath.Join(c.data, "Corefile"), []byte(corefile), 0o644)
}

// compareDNS alternates between the servers, and returns the queries per second of each in every run.
func (b *bench) compareDNS(ctx context.Context, c *cluster, qtype string, servers [2]string) (rates [2][]float64, err error) {
	var queries strings.Builder
	for i := range dnsServices {
		fmt.Fprintf(&queries, "service-%d.fairlead.internal %s\n", i, qtype)
	}
	file := filepath.Join(c.data, "queries")
	if err := os.WriteFile(file, []byte(queries.String()), 0o644); err != nil {
		return rates, err
	}
	err = c.await(ctx, "answers for every service", func() bool {
		_, err := dnsperf(ctx, servers[0], file, "-n", "1")
		return err == nil
	})
	for run := 0; run < b.runs*len(servers) && err == nil; run++ {
		var rate float64
		i := run % len(servers)
		rate, err = dnsperf(ctx, servers[i], file, "-l", fmt.Sprint(b.sampleDuration.Seconds()))
		rates[i] = append(rates[i], rate)
	}
	return rates, err
}

var dnsperfResult = regexp.MustCompile(`(?s)Response codes: +NOERROR \d+ \(100\.00%\)\n.*Queries per second: +([\d.]+)`)

// dnsperf returns a server's queries per second. It fails unless all responses are NOERROR.
func dnsperf(ctx context.Context, server, queryFile string, flags ...string) (float64, error) {
	args := []string{"-s", "127.0.0.1", "-p", portOf(server), "-d", queryFile, "-e", "-c", "4", "-q", "100"}
	out, err := runCommand(ctx, ".", "dnsperf", append(args, flags...)...)
	if err != nil {
		return 0, err
	}
	m := dnsperfResult.FindStringSubmatch(out)
	if m == nil {
		return 0, fmt.Errorf("queries to %s failed:\n%s", server, lastLines(out))
	}
	return strconv.ParseFloat(m[1], 64)
}
