// Package sink keeps a destination, such as a load balancer, in step with a service's view. A
// [Reconciler] holds the rules, and a [Driver] reads and writes one type of destination. See
// docs/adr/0056.
package sink

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Driver reads and writes the entries that one sink owns in one destination. Its methods are not
// called concurrently, and return errors that the remote package can describe. A failed write may
// have had any part of its effect. Implementations must pass the sinktest suite.
type Driver interface {
	// Read returns the complete state of the destination, or an error. It does not change it.
	Read(ctx context.Context) (Snapshot, error)
	// Put creates or updates entries so that they receive traffic. Their State and Ref are those of
	// the last Read.
	Put(ctx context.Context, entries []Entry) error
	// Remove withdraws entries that the last Read returned, or deletes them if they are Drained. It
	// does not interrupt requests in flight.
	Remove(ctx context.Context, entries []Entry) error
}

// Snapshot is the state of a destination.
type Snapshot struct {
	Traits
	// Entries holds the entries that the sink owns.
	Entries map[netip.AddrPort]Entry
	// Foreign counts the entries that belong to others and receive traffic.
	Foreign int
	// Taken holds the addresses that the sink cannot use, because a foreign entry has them, with that entry's state.
	Taken map[netip.AddrPort]EntryState
}

// Traits describes what a destination can represent.
type Traits struct {
	MaxWeight      int // zero if entries have no weights
	MaxEntries     int // zero means no limit
	NoIPv4, NoIPv6 bool
	// FixedPort is set if the destination's clients learn only IP addresses, as from A records.
	FixedPort bool
	// OmitsPort is set if the destination does not store ports, so those of its entries are zero.
	OmitsPort bool
	// Linger is how long an entry may still get new requests after it is gone, such as a DNS TTL.
	Linger time.Duration
}

// Entry is one address in a destination.
type Entry struct {
	Address netip.AddrPort
	Weight  int // from 1 to Traits.MaxWeight, or zero if there are no weights
	State   EntryState
	// Drifted is set if another property of the entry is wrong, so that it must be written again.
	Drifted bool
	// Ref is for the driver's own use.
	Ref any
}

// EntryState is the progress of an entry through its life cycle. A driver may skip states.
type EntryState int

const (
	Absent    EntryState = iota
	Pending              // written, but not receiving traffic yet
	Active               // receiving traffic
	Unhealthy            // fails the destination's own health check, and receives traffic at most if all entries do
	Unused               // written, but the destination is not set up to send it traffic
	Draining             // withdrawn, but still has traffic
	Drained              // withdrawn and idle, but not deleted
)

// InService reports whether an entry receives traffic, or another write would not help it to.
func (s EntryState) InService() bool { return s.service() > notWritten }

// serviceLevel orders entries by how surely they receive traffic.
type serviceLevel int

const (
	notWritten serviceLevel = iota
	noTraffic
	lastResort // a load balancer whose targets are all unhealthy may use them all
	serving
)

func (s EntryState) service() serviceLevel {
	switch s {
	case Active:
		return serving
	case Unhealthy:
		return lastResort
	case Pending, Unused:
		return noTraffic
	}
	return notWritten
}

// FormatAddress returns an entry's address, without the port if it has none.
func FormatAddress(a netip.AddrPort) string {
	if a.Port() == 0 {
		return a.Addr().String()
	}
	return a.String()
}

// Owner marks a sink's entries in destinations where entries have names. Ownership then needs no
// record, so it survives any crash.
type Owner string

// NewOwner returns the mark of the named sink. Sinks in different regions can share a destination.
func NewOwner(region, name string) Owner {
	sum := sha256.Sum256([]byte(region + "/" + name))
	return Owner(fmt.Sprintf("fairlead-%x-", sum[:4]))
}

// EntryName returns the name of the owner's entry for a. It has at most 63 characters, which are
// letters, digits, dots, colons and dashes.
func (o Owner) EntryName(a netip.AddrPort) string {
	if a.Port() == 0 {
		return string(o) + a.Addr().String()
	}
	return fmt.Sprintf("%s%s-%d", o, a.Addr(), a.Port())
}

// ParseName is the inverse of EntryName. It returns false for the name of a foreign entry.
func (o Owner) ParseName(name string) (netip.AddrPort, bool) {
	host, portText, _ := strings.Cut(strings.TrimPrefix(name, string(o)), "-")
	ip, err := netip.ParseAddr(host)
	port, _ := strconv.ParseUint(portText, 10, 16)
	a := netip.AddrPortFrom(ip, uint16(port))
	return a, err == nil && o.EntryName(a) == name
}

// Ledger durably records the addresses that a sink owns in a destination whose entries have no names.
// A driver saves an address before it creates the entry, so that a crash cannot orphan the entry.
type Ledger interface {
	Load(ctx context.Context) ([]netip.AddrPort, error)
	Save(ctx context.Context, addresses []netip.AddrPort) error
}

// Operations tracks the writes that a destination has accepted but not finished. The zero value is
// ready to use.
type Operations struct {
	byAddress map[netip.AddrPort]operation
}

type operation struct {
	id    string
	entry Entry
}

// StartPut records that e is being written by the operation with this ID.
func (o *Operations) StartPut(id string, e Entry) {
	if e.Drifted = false; e.State != Active { // an update does not interrupt traffic
		e.State = Pending
	}
	o.start(id, e)
}

// StartRemove records that e is being removed by the operation with this ID.
func (o *Operations) StartRemove(id string, e Entry) {
	e.State = Draining
	o.start(id, e)
}

func (o *Operations) start(id string, e Entry) {
	if o.byAddress == nil {
		o.byAddress = map[netip.AddrPort]operation{}
	}
	o.byAddress[e.Address] = operation{id, e}
}

// Unfinished returns the entries whose operations are in progress. It calls finished once for each
// operation, and forgets those for which it returns true, with or without an error. Call it before
// listing the destination, and let its result override the listing.
func (o *Operations) Unfinished(finished func(id string) (bool, error)) (map[netip.AddrPort]Entry, error) {
	out, done := map[netip.AddrPort]Entry{}, map[string]bool{}
	for address, op := range o.byAddress {
		var err error
		if _, checked := done[op.id]; !checked {
			done[op.id], err = finished(op.id)
		}
		if done[op.id] {
			delete(o.byAddress, address)
		} else {
			out[address] = op.entry
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
