package service

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// FailureMemory is how long a host is avoided after a program last failed on it.
	FailureMemory = 30 * time.Minute
	// sizeMemory is how long it is known that a program does not fit on a host.
	sizeMemory = 30 * 24 * time.Hour
	// A host fails a program after this many failed tasks in a row. Tasks also fail because of their
	// input, so it takes more on a host where one has succeeded.
	failedTasksOnNewHost, failedTasksOnProvenHost = 3, 10
)

// FailureLog remembers on which hosts each program has recently failed and succeeded, to tell a bad host
// from a bad program. A program is a workload's template, identified by [Revision.Digest]. The zero value
// is ready to use, and a nil log remembers nothing. It is safe for concurrent use.
type FailureLog struct {
	mu        sync.Mutex
	workloads map[string]map[string]*hostResults // by name and digest
}

// hostResults holds one program's results, by host. No host has both failed and succeeded.
type hostResults struct {
	failed      map[string]hostFailure
	succeeded   map[string]time.Time // when a task last finished or a stable process became live; zero if one only started
	failedTasks map[string]int       // since the last success
	tooSmall    map[string]int64     // the free disk space, in bytes, into which the program did not fit
	updated     time.Time
}

type hostFailure struct {
	first, at time.Time // the first and latest times
	cause     string
	lone      bool // see [FailureLog.Suspect]
	shared    bool // see [FailureLog.Doubt]
}

// blamesHosts reports whether the failures are few enough to be the hosts' fault. Otherwise moving the
// program would not help, and would pile its instances on the hosts where it has yet to fail.
func (h *hostResults) blamesHosts() bool { return len(h.failed) <= len(h.succeeded)+1 }

// confirmed reports whether f is known to be its host's fault: the program fails on few hosts, and has since
// started and become stable on another. An older process proves nothing, because a program may fail at every
// start, as when its database is down. Nor does a good start, because it may crash after a few seconds.
func (h *hostResults) confirmed(f hostFailure) bool {
	later := func(t time.Time) bool { return !t.Before(f.first) }
	return h.blamesHosts() && !f.shared && slices.ContainsFunc(slices.Collect(maps.Values(h.succeeded)), later)
}

func (h *hostResults) fail(host string, f hostFailure) {
	f.first = f.at
	if earlier, failed := h.failed[host]; failed {
		f.first, f.lone, f.shared = earlier.first, f.lone && earlier.lone, earlier.shared
	}
	h.failed[host] = f
	delete(h.succeeded, host)
}

func (h *hostResults) succeed(host string, since time.Time, stable bool) {
	if f, failed := h.failed[host]; failed && f.at.After(since) {
		return
	} else if failed { // the cause has passed, so it was probably not that of any one host
		clear(h.failed)
		clear(h.failedTasks)
	}
	if latest := h.succeeded[host]; !stable || since.Before(latest) {
		since = latest
	}
	h.succeeded[host] = since
	delete(h.failedTasks, host)
	delete(h.tooSmall, host)
}

func (l *FailureLog) update(r Revision, now time.Time, change func(*hostResults)) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.workloads == nil {
		l.workloads = map[string]map[string]*hostResults{}
	}
	if l.workloads[r.Service] == nil {
		l.workloads[r.Service] = map[string]*hostResults{}
	}
	h := l.workloads[r.Service][r.Digest]
	if h == nil {
		h = &hostResults{failed: map[string]hostFailure{}, succeeded: map[string]time.Time{}, failedTasks: map[string]int{}, tooSmall: map[string]int64{}}
		l.workloads[r.Service][r.Digest] = h
	}
	h.updated = now
	change(h)
}

// Fail records that r cannot run on host.
func (l *FailureLog) Fail(r Revision, host, cause string, now time.Time) {
	l.update(r, now, func(h *hostResults) { h.fail(host, hostFailure{at: now, cause: cause}) })
}

// Suspect is like [FailureLog.Fail], for a single process that ran on host and may just be stuck. That is a reason
// to move it, but the host gets an alert only if it fails another workload too.
func (l *FailureLog) Suspect(r Revision, host, cause string, now time.Time) {
	l.update(r, now, func(h *hostResults) { h.fail(host, hostFailure{at: now, cause: cause, lone: true}) })
}

// Doubt records that an instance of r failed at the given time on host, although r can run there. The program or
// a dependency is therefore the likely cause of its earlier failures on other hosts.
func (l *FailureLog) Doubt(r Revision, host string, at, now time.Time) {
	l.update(r, now, func(h *hostResults) {
		for other, f := range h.failed {
			f.shared = f.shared || other != host && !at.Before(f.first)
			h.failed[other] = f
		}
	})
}

// DoesNotFit records that host could not install r with that much free disk space. It is not the host's fault.
func (l *FailureLog) DoesNotFit(r Revision, host string, freeBytes int64, now time.Time) {
	l.update(r, now, func(h *hostResults) { h.tooSmall[host] = freeBytes })
}

// TooSmallHosts returns the set of hosts on which r did not fit, and that have not gained a tenth more free disk space since.
func (l *FailureLog) TooSmallHosts(r Revision, states map[string]fleet.HostState) (hosts map[string]bool) {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if h := l.workloads[r.Service][r.Digest]; h != nil && len(h.tooSmall) > 0 {
		hosts = map[string]bool{}
		for host, free := range h.tooSmall {
			hosts[host] = states[host].FreeBytes < free+free/10
		}
	}
	return hosts
}

// OnlySuspects reports whether r's failure on host was recorded by [FailureLog.Suspect] alone.
func (l *FailureLog) OnlySuspects(r Revision, host string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.workloads[r.Service][r.Digest]
	return h != nil && h.failed[host].lone
}

// Succeed records that an instance of r has been healthy on host from since until now. That outweighs only
// earlier failures.
func (l *FailureLog) Succeed(r Revision, host string, since, now time.Time) {
	l.update(r, now, func(h *hostResults) { h.succeed(host, since, now.Sub(since) >= fleet.StableAfter) })
}

// RecordTask records the result of an attempt at one of r's tasks.
func (l *FailureLog) RecordTask(r Revision, host string, failed bool, now time.Time) {
	l.update(r, now, func(h *hostResults) {
		if !failed {
			h.succeed(host, now, true)
			return
		}
		h.failedTasks[host]++
		if n := h.failedTasks[host]; n >= failedTasksOnProvenHost || n >= failedTasksOnNewHost && h.succeeded[host].IsZero() {
			h.fail(host, hostFailure{at: now, cause: "its tasks keep failing"})
		}
	})
}

// Avoided returns the set of hosts that r should not run on if it has a choice: those that seem to fail
// it, and those that are known to fail another program of its workload.
func (l *FailureLog) Avoided(r Revision) (hosts map[string]bool) {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for digest, h := range l.workloads[r.Service] {
		for host, f := range h.failed {
			if !h.confirmed(f) && (digest != r.Digest || !h.blamesHosts()) {
				continue
			}
			if hosts == nil {
				hosts = map[string]bool{}
			}
			hosts[host] = true
		}
	}
	return hosts
}

// Blames reports whether r has failed on host, and on so few others that another host may do better.
func (l *FailureLog) Blames(r Revision, host string) bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.workloads[r.Service][r.Digest]
	return h != nil && h.blamesHosts() && !h.failed[host].at.IsZero()
}

// HasFailed reports whether r has failed on host, whatever the cause.
func (l *FailureLog) HasFailed(r Revision, host string) bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.workloads[r.Service][r.Digest]
	return h != nil && !h.failed[host].at.IsZero()
}

// Workloads returns the names of the workloads that have a failure.
func (l *FailureLog) Workloads() (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, programs := range l.workloads {
		if slices.ContainsFunc(slices.Collect(maps.Values(programs)), func(h *hostResults) bool { return len(h.failed) > 0 }) {
			names = append(names, name)
		}
	}
	return names
}

// Alerts returns an alert for each host that fails a program that works elsewhere, ordered by host. It
// considers only the named workload, or all if the name is empty.
func (l *FailureLog) Alerts(workload string) (out condition.Alerts) {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	causes := map[string]map[string]string{} // by host and workload
	certain := map[string]bool{}
	for name, programs := range l.workloads {
		for _, digest := range slices.Sorted(maps.Keys(programs)) {
			for host, f := range programs[digest].failed {
				if workload != "" && name != workload || !programs[digest].confirmed(f) {
					continue
				}
				if causes[host] == nil {
					causes[host] = map[string]string{}
				}
				causes[host][name], certain[host] = f.cause, certain[host] || !f.lone
			}
		}
	}
	for _, host := range slices.Sorted(maps.Keys(causes)) {
		names := slices.Sorted(maps.Keys(causes[host]))
		if len(names) == 1 && !certain[host] {
			continue
		}
		out.Raise(condition.HostUnhealthy, "Workloads failed on host {host}, and then succeeded on other hosts: {workloads}. They avoid it for now. "+
			"The symptom for {workload} is that {cause}. If the host is faulty, run `fairlead cluster hosts drain {host}`. "+
			"If a dependency was briefly down instead, run `fairlead cluster hosts undrain {host}`.",
			host, names[:min(len(names), MaxListedHosts)], names[0], causes[host][names[0]])
	}
	return out
}

// Forget drops the failures that are older than [FailureMemory], and those for which obsolete is true.
func (l *FailureLog) Forget(now time.Time, obsolete func(host string) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, programs := range l.workloads {
		maps.DeleteFunc(programs, func(_ string, h *hostResults) bool {
			for host, f := range h.failed {
				if now.Sub(f.at) >= FailureMemory || obsolete(host) {
					delete(h.failed, host)
					delete(h.failedTasks, host)
				}
			}
			maps.DeleteFunc(h.tooSmall, func(host string, _ int64) bool { return now.Sub(h.updated) >= sizeMemory || obsolete(host) })
			return now.Sub(h.updated) >= FailureMemory && len(h.tooSmall) == 0
		})
		if len(programs) == 0 {
			delete(l.workloads, name)
		}
	}
}
