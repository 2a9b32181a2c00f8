// Package haproxy is a sink driver that manages servers through HAProxy's runtime API. It needs HAProxy 2.6
// or later.
//
// It prefers slots: servers that the configuration declares with a server-template, and that a state file can
// therefore carry across a reload. A slot in maintenance is free. Without a free one, it adds a dynamic server.
package haproxy

import (
	"cmp"
	"context"
	"encoding/csv"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

const (
	maxWeight        = 256
	commandTimeout   = 5 * time.Second
	maxResponseBytes = 64 << 20
)

// Values in the response to "show servers state".
const (
	operationalDown   = "0"  // srv_op_state of a server that is in maintenance or fails its check
	checkInitializing = "1"  // srv_check_status before the first check
	checkEnabled      = 0x04 // in srv_check_state
)

// Driver implements [sink.Driver] for one backend. It owns the servers whose names have its mark.
type Driver struct {
	Address       string // HOST:PORT or unix:PATH
	Backend       string
	ServerOptions string // keywords for "add server"
	Owner         sink.Owner
}

var (
	backendName = regexp.MustCompile(`^[A-Za-z0-9_.:-]+$`)
	// Semicolons, backslashes and "<<" have special meanings in a command.
	serverOptions = regexp.MustCompile(`^[ -:=-\[\]-~]*$`)
)

// Validate checks the driver's settings without connecting.
func (d *Driver) Validate() error {
	path, isSocket := strings.CutPrefix(d.Address, "unix:")
	host, port, _ := net.SplitHostPort(d.Address)
	number, _ := strconv.ParseUint(port, 10, 32)
	switch {
	case isSocket && !filepath.IsAbs(path), !isSocket && (host == "" || number == 0 || number > 65535):
		return errcode.New(errcode.Invalid, "use HOST:PORT or unix:/PATH, as in HAProxy's `stats socket` line", "invalid runtime API address %q", d.Address)
	case !backendName.MatchString(d.Backend):
		return errcode.New(errcode.Invalid, "use the name of a backend in HAProxy's configuration", "invalid backend name %q", d.Backend)
	case !serverOptions.MatchString(d.ServerOptions):
		return errcode.New(errcode.Invalid, "use server keywords such as \"check inter 2s\", without ; < or \\", "invalid server options %q", d.ServerOptions)
	}
	return nil
}

// run sends commands over one connection, so that one HAProxy process executes all of them.
func (d *Driver) run(ctx context.Context, commands ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	dial, network, address := remote.Dialer{}.DialContext, "tcp", d.Address
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		dial, network, address = new(net.Dialer).DialContext, "unix", path
	}
	conn, err := dial(ctx, network, address)
	var response []byte
	if err == nil {
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
		if _, err = io.WriteString(conn, strings.Join(commands, ";")+"\n"); err == nil {
			response, err = io.ReadAll(io.LimitReader(conn, maxResponseBytes))
		}
	}
	if err != nil {
		return "", remote.Errorf(remote.Unreachable, "check that HAProxy is running, and that the leader can reach its `stats socket`",
			"cannot use HAProxy's runtime API: %w", err)
	}
	return string(response), nil
}

// Read implements [sink.Driver].
func (d *Driver) Read(ctx context.Context) (sink.Snapshot, error) {
	s, _, err := d.read(ctx)
	return s, err
}

func (d *Driver) read(ctx context.Context) (_ sink.Snapshot, freeSlots []string, _ error) {
	const serversOnly = " 4 -1"
	response, err := d.run(ctx, "show cli level", "show servers state "+d.Backend, "show stat "+d.Backend+serversOnly)
	if err != nil {
		return sink.Snapshot{}, nil, err
	}
	return d.parse(response)
}

// Bits of the column srv_admin_state.
const (
	adminMaintenance = 0x01
	adminDrain       = 0x08
)

// parse reads the responses to Read's commands, each of which ends with an empty line. The Ref of an entry
// in a slot is the slot's name.
func (d *Driver) parse(response string) (_ sink.Snapshot, freeSlots []string, _ error) {
	s := sink.Snapshot{Traits: sink.Traits{MaxWeight: maxWeight}, Entries: map[netip.AddrPort]sink.Entry{}}
	parts := strings.Split(response, "\n\n")
	switch {
	case parts[0] == "operator", parts[0] == "user":
		return s, nil, remote.Errorf(remote.PermissionDenied, "add `level admin` to HAProxy's `stats socket` line",
			"the runtime API has the level %s", parts[0])
	case len(parts) > 1 && strings.HasPrefix(parts[1], "Can't find backend"):
		return s, nil, remote.Errorf(remote.NotFound, "add the backend to HAProxy's configuration", "HAProxy has no backend %q", d.Backend)
	case len(parts) != 4 || parts[0] != "admin":
		return s, nil, unexpected(response)
	}
	_, stateTable, _ := strings.Cut(parts[1], "\n") // the first line is the format's version
	states, ok := parseTable(stateTable, ' ', "srv_name", "srv_admin_state", "srv_uweight", "srv_addr", "srv_port",
		"srv_op_state", "srv_check_status", "srv_check_state")
	sessions, ok2 := parseTable(parts[2], ',', "svname", "scur", "qcur")
	if !ok || !ok2 {
		return s, nil, unexpected(response)
	}
	for _, name := range slices.Sorted(maps.Keys(states)) {
		row, idle := states[name], slices.Equal(sessions[name], []string{"0", "0"})
		actual, _ := netip.ParseAddrPort(net.JoinHostPort(row[2], row[3]))
		address, owned := d.Owner.ParseName(name)
		admin, _ := strconv.Atoi(row[0])
		withdrawn := admin&(adminMaintenance|adminDrain) != 0
		e := sink.Entry{Address: address, State: checkedState(row[4], row[5], row[6]), Drifted: actual != address}
		switch isSlot := strings.HasPrefix(name, string(d.Owner)+"slot"); {
		case isSlot && admin&adminMaintenance != 0 && idle:
			freeSlots = append(freeSlots, name)
			continue
		case isSlot && !actual.IsValid():
			return s, nil, remote.Errorf(remote.Misconfigured, "add `init-addr last,0.0.0.0 disabled` to its server-template",
				"HAProxy's server %s has no address", name)
		case isSlot:
			e.Address, e.Drifted, e.Ref = actual, false, name
		case !owned:
			if !withdrawn && row[4] != operationalDown {
				s.Foreign++
			}
			continue
		}
		e.Weight, _ = strconv.Atoi(row[1])
		if withdrawn && idle {
			e.State = sink.Drained
		} else if withdrawn {
			e.State = sink.Draining
		}
		// If two servers have the address, it is withdrawn only when both are.
		if other, taken := s.Entries[e.Address]; !taken || e.State < other.State {
			s.Entries[e.Address] = e
		}
	}
	return s, freeSlots, nil
}

// checkedState returns the state of a server that is not withdrawn. HAProxy calls a new server up until its
// first check, which may take it down.
func checkedState(operational, checkStatus, checkState string) sink.EntryState {
	flags, _ := strconv.Atoi(checkState)
	switch {
	case operational == operationalDown:
		return sink.Unhealthy
	case flags&checkEnabled != 0 && checkStatus == checkInitializing:
		return sink.Pending
	}
	return sink.Active
}

func unexpected(response string) error {
	return remote.Errorf(remote.Unreachable, "check that the address is the `stats socket` of HAProxy 2.6 or later",
		"incomplete or unexpected response from HAProxy's runtime API: %.60q", response)
}

// parseTable returns the given columns of a table whose first line names them, by the key column.
func parseTable(text string, separator rune, key string, columns ...string) (map[string][]string, bool) {
	r := csv.NewReader(strings.NewReader(strings.TrimPrefix(text, "# ")))
	r.Comma, r.FieldsPerRecord, r.LazyQuotes = separator, -1, true
	rows, err := r.ReadAll()
	if err != nil || len(rows) == 0 {
		return nil, false
	}
	table := map[string][]string{}
	for _, row := range rows[1:] {
		var values []string
		for _, column := range append([]string{key}, columns...) {
			i := slices.Index(rows[0], column)
			if i < 0 || i >= len(row) {
				return nil, false
			}
			values = append(values, row[i])
		}
		table[values[0]] = values[1:]
	}
	return table, true
}

func (d *Driver) server(e sink.Entry) string {
	slot, _ := e.Ref.(string)
	return d.Backend + "/" + cmp.Or(slot, d.Owner.EntryName(e.Address))
}

// Put implements [sink.Driver].
func (d *Driver) Put(ctx context.Context, entries []sink.Entry) (rejected error) {
	var freeSlots []string
	if slices.ContainsFunc(entries, func(e sink.Entry) bool { return e.State == sink.Absent }) {
		var err error
		if _, freeSlots, err = d.read(ctx); err != nil {
			return err
		}
	}
	for _, e := range entries {
		if e.State == sink.Absent && len(freeSlots) > 0 {
			e.Ref, e.State, e.Drifted, freeSlots = freeSlots[0], sink.Drained, true, freeSlots[1:]
		}
		server := d.server(e)
		var commands []string
		if e.State == sink.Absent {
			commands = append(commands, fmt.Sprintf("add server %s %s %s", server, e.Address, d.ServerOptions))
		} else if e.Drifted {
			commands = append(commands, fmt.Sprintf("set server %s addr %s port %d", server, e.Address.Addr(), e.Address.Port()))
		}
		commands = append(commands, fmt.Sprintf("set server %s weight %d", server, e.Weight))
		if !e.State.InService() { // a new server is in maintenance, with its checks disabled
			if e.Ref == nil && slices.Contains(strings.Fields(d.ServerOptions), "check") {
				commands = append(commands, "enable health "+server)
			}
			commands = append(commands, "set server "+server+" state ready")
		}
		response, err := d.run(ctx, commands...)
		if err != nil {
			return err
		}
		if e.State == sink.Absent && !strings.Contains(response, "New server registered") {
			cause, _, _ := strings.Cut(strings.TrimSpace(response), "\n")
			rejected = cmp.Or(rejected, remote.Errorf(remote.Misconfigured,
				"check the server options, and use `balance roundrobin`, `leastconn` or `random` in the backend",
				"HAProxy did not add the server %s: %.200s", e.Address, cause))
		}
	}
	return rejected
}

// Remove implements [sink.Driver]. HAProxy refuses to delete a server that still has connections, in
// which case the next Read returns it again.
func (d *Driver) Remove(ctx context.Context, entries []sink.Entry) error {
	for _, e := range entries {
		server := d.server(e)
		commands := []string{"set server " + server + " state drain"}
		if e.State == sink.Drained {
			if commands[0] = "set server " + server + " state maint"; e.Ref == nil {
				commands = append(commands, "del server "+server)
			}
		}
		if _, err := d.run(ctx, commands...); err != nil {
			return err
		}
	}
	return nil
}
