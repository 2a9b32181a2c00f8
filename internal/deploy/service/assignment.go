package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// MaxProcessesPerSlot allows for a process and its replacement during a rolling restart.
const MaxProcessesPerSlot = 2

// Placement is the content of an assignment token: the control plane's signed statement that it
// assigned a slot to a host. See docs/adr/0028.
type Placement struct {
	Host        string `json:"host"`
	IP          string `json:"ip"`
	Service     string `json:"service"`
	Revision    string `json:"revision"`
	RevisionUID string `json:"uid"`
	Slot        string `json:"slot"`
}

// TokenVerifier checks the signature of an assignment token and returns its payload.
type TokenVerifier func(token string) ([]byte, error)

var instanceIDPattern = regexp.MustCompile(`^[0-9A-Z]{26}$`)

// Placement returns the content of a token if it was issued to the authenticated host and the
// instance ID belongs to its slot. A host therefore cannot use the ID of another host's instance.
func (verify TokenVerifier) Placement(token, host, instance string) (Placement, error) {
	var p Placement
	payload, err := verify(token)
	if err == nil {
		err = json.Unmarshal(payload, &p)
	}
	switch {
	case err != nil:
		return Placement{}, err
	case p.Host != host:
		return Placement{}, fmt.Errorf("slot %s is assigned to another host", p.Slot)
	case !instanceIDPattern.MatchString(instance) || instance != InstanceID(instance, host, p.Slot, p.RevisionUID):
		return Placement{}, fmt.Errorf("the instance ID does not belong to slot %s", p.Slot)
	}
	return p, nil
}

// Authorize checks an instance that a host offers or reports against its token. i.Host must be the
// authenticated name. Revocation is checked separately, with [view.Route.Revokes].
func (verify TokenVerifier) Authorize(token string, i Instance) error {
	p, err := verify.Placement(token, i.Host, i.ID)
	if err != nil {
		return err
	}
	if i.Service != p.Service || i.Revision != p.Revision || i.Minted != p.RevisionUID || i.Slot != p.Slot {
		return errors.New("the assignment token is for another slot")
	}
	if i.Address == "" && i.State == InstanceExited {
		return nil // it failed before it was given a port
	}
	addr, err := netip.ParseAddrPort(i.Address)
	if err != nil || addr.String() != i.Address || addr.Addr().String() != p.IP {
		return fmt.Errorf("the address is not a port on %s", p.IP)
	}
	return nil
}

// ActiveSlots returns the slots whose hosts are entitled to the revision's traffic and identity.
func (r Revision) ActiveSlots() []Slot {
	active := slices.Clone(r.Slots)
	for _, s := range r.Leaving {
		if slices.Contains(r.AwaitingReplacement, s.ID) {
			active = append(active, s)
		}
	}
	return active
}

// RevokedSlots returns the slots of a route's revisions that were assigned once and are no longer
// active, or are on an excluded host. evicted is true if an active slot is on such a host.
func (s *Snapshot) RevokedSlots(
	route view.Route, excluded func(host string) bool,
) (revoked []view.SlotRange, evicted bool) {
	for _, doc := range s.Revisions {
		r := doc.Value
		if !Names(route, r.Name) {
			continue
		}
		bounds := []int{r.NextIndex}
		for _, slot := range r.ActiveSlots() {
			if excluded(slot.Host) {
				evicted = true
			} else if index, ok := view.SlotIndex(r.Name, slot.ID); ok {
				bounds = append(bounds, index)
			}
		}
		slices.Sort(bounds)
		start := 0
		for _, end := range bounds {
			if start < end {
				revoked = append(revoked, view.SlotRange{Revision: r.Name, Start: start, End: end})
			}
			start = end + 1
		}
	}
	return revoked, evicted
}
