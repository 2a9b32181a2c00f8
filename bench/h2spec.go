package main

import (
	"context"
	"regexp"
)

const h2specMethod = "Go's HTTP/2 server deviates from h2spec in a few cases, so the gateway is compared with Caddy, which uses the same server. " +
	"The test fails if a case repeatably fails only at the gateway."

var h2specResult = regexp.MustCompile(`(h2c|TLS): of (\d+) cases, the gateway fails (\d+) and Caddy (\d+)`)

// benchH2spec counts the cases of h2spec that the gateway and Caddy fail.
func benchH2spec(ctx context.Context, b *bench) (*section, error) {
	log, err := b.goTest(ctx, "./e2e", "slow,privileged", "TestH2spec")
	if err != nil {
		return nil, err
	}
	return h2specSection(log)
}

func h2specSection(log string) (*section, error) {
	rows, err := findInLog(log, h2specResult)
	if err != nil {
		return nil, err
	}
	t := table{head: []string{"transport", "cases", "the gateway fails", "Caddy fails"}, rows: rows}
	return &section{tables: []table{t}, notes: []string{h2specMethod}}, nil
}
