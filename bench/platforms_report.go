package main

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
)

func platformsSection(ctx context.Context, all []*platform, up platformMemory, rounds int) (*section, error) {
	versions, err := peerVersions(ctx,
		"nomad version", "consul version", "traefik version", "kubelet --version", "containerd --version", "etcd --version")
	if err != nil {
		return nil, err
	}
	t, memory := table{labels: 2, head: []string{"incident", "measure"}}, table{head: []string{"idle memory", "PSS", "by process name, in MiB"}}
	memory.addRow("`fairlead up`", fmt.Sprintf("%.0f MiB", up.total), up.breakdown())
	for _, p := range all {
		t.head = append(t.head, p.name)
		memory.addRow(p.name, fmt.Sprintf("%.0f MiB", p.memory.total), p.memory.breakdown())
	}
	t.head = append(t.head, "better than Fairlead")
	for _, in := range slices.Concat(repeatedIncidents, outageIncidents) {
		label := fmt.Sprintf("%s (%.0f s)", in.name, in.window.Seconds())
		for _, figure := range append([]incidentFigure{failedCount, failedOrSlowCount}, in.figures...) {
			t.addRow(append([]string{label, figure.name}, figure.compare(all, in)...)...)
			label = ""
		}
	}
	return &section{tables: []table{t, memory}, notes: []string{
		fmt.Sprintf("Each platform runs %d instances of one program on one node, and gets %d GET requests/s for the time in the first column. "+
			"The load is open-loop, with a connection for each request and no retries by the client. A request fails unless it returns 200 within %s, "+
			"and is slow if it succeeds after more than %s. Figures are the median and range of %d rounds, but the outage happens once. "+
			"\"Never\" means not in that time. The platforms run at once, a few seconds apart. A hang is SIGSTOP; a death and the outage are SIGKILL.",
			platformInstances, platformRate, platformTimeout, platformSlow, rounds),
		"**Versions:** " + versions + ". **This Consul is from 2020 and this Nomad from 2023**, so current releases may do better.",
		"**All platforms** check `/healthz` every 2 s with a timeout of 1 s. One failure takes an instance out of rotation, and three restart it. " +
			"A deploy starts all new instances at once, and they must be ready within 15 s and stay so for 3 s. An instance has 5 s to exit. " +
			"The files are in `" + platformConfigs + "`.",
		"- **Fairlead:** separate `control`, `gateway` and `host` processes, with SQLite. A route gives each attempt 2 s, and retries twice after " +
			"that or a 502, 503 or 504; without it, a request would wait for a hung instance. There is no canary. After a deploy, the old " +
			"instances stay for ten minutes, for a fast rollback. The flags are `" + strings.Join(fairleadFlags, " ") + "`.\n" +
			"- **Nomad and Consul:** a server and a client of each, with data directories, and without TLS or ACLs. The job uses `raw_exec`, canaries " +
			"with `auto_promote` and `auto_revert`, `check_restart`, a `shutdown_delay` of 5 s, and a restart delay of 1 s instead of 15 s. " +
			"Traefik watches Consul's catalog, runs the check too, prefers less busy instances (`p2c`), and has the same timeout and retries " +
			"as Fairlead. The outage kills both servers.\n" +
			"- **Kubernetes:** a Deployment with `maxUnavailable: 0`, readiness and liveness probes and a `preStop` sleep of 5 s, behind a Service " +
			"with kube-proxy in nftables mode. The outage kills the API server and the controller manager.",
		"The platforms are not alike. Only Kubernetes starts containers here, which takes longer, and only it has no HTTP proxy that could retry. " +
			"An ingress controller or a mesh would add that; none is installed. " +
			"SIGSTOP favors Fairlead's time to a replacement: it sends SIGCONT with SIGTERM, so the instance exits at once, whereas the " +
			"peers wait 5 s and kill it. They also wait out their 5 s for draining.",
		fmt.Sprintf("Memory is the proportional set size, including mapped executables, %s or more after the first deploy. It counts each platform's "+
			"helpers for the instances (`sleep` is Kubernetes's pause container), but not the instances.", platformIdle),
	}}, nil
}

// compare returns a cell for each platform, and one that names the peers whose median is lower than the first's.
func (f incidentFigure) compare(all []*platform, in incident) (row []string) {
	var medians []float64
	var better []string
	for i, p := range all {
		var values []float64
		for _, o := range p.observations[in.name] {
			values = append(values, math.Round(10*f.value(o))/10)
		}
		cell := formatSpread(values, f.format)
		row, medians = append(row, strings.ReplaceAll(cell, "+Inf s", "never")), append(medians, median(values))
		if medians[i] < medians[0] {
			better = append(better, "**"+strings.Fields(p.name)[0]+"**")
		}
	}
	return append(row, strings.Join(better, ", "))
}

var versionNumber = regexp.MustCompile(`\d+\.\d+\.\d+`)

// peerVersions runs commands that print a version, and lists their programs with the versions.
func peerVersions(ctx context.Context, commands ...string) (string, error) {
	var versions []string
	for _, command := range commands {
		program, arg, _ := strings.Cut(command, " ")
		out, err := runCommand(ctx, ".", program, arg)
		if err != nil {
			return "", err
		}
		versions = append(versions, program+" "+versionNumber.FindString(out))
	}
	return strings.Join(versions, ", "), nil
}
