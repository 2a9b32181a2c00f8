package fleet

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
)

// MaxProcessesPerSlot allows for a process and its replacement during a rolling restart, and for
// one more if a second restart reaches the host while both are live.
const MaxProcessesPerSlot = 3

// Placement is the content of an assignment token: the control plane's signed statement that it
// assigned a slot to a host. See docs/adr/0028.
type Placement struct {
	Host        string `json:"host"`
	IP          string `json:"ip"`
	Service     string `json:"service"`
	Revision    string `json:"revision"`
	RevisionUID string `json:"uid"`
	Slot        string `json:"slot"`
	// PodNetwork is set for a Kubernetes runtime, whose instances have addresses that the cluster chooses.
	PodNetwork bool `json:"podNetwork,omitempty"`
	// NoPort is set for the instances of pools and jobs, which have no address.
	NoPort bool `json:"noPort,omitempty"`
	// Queue and QueueID are set for the worker of a job's run, and grant it the tasks of that queue only.
	Queue   string `json:"queue,omitempty"`
	QueueID string `json:"queueID,omitempty"`
}

// TokenVerifier checks the signature of an assignment token and returns its payload.
type TokenVerifier func(token string) ([]byte, error)

var instanceIDPattern = regexp.MustCompile(`^[0-9A-Z]{26}$`)

// VerifyPlacement verifies a signed assignment token and returns its content. The token must have been
// issued to host and must match the instance ID, so a host cannot claim another host's instance.
func (verify TokenVerifier) VerifyPlacement(token, host, instance string) (Placement, error) {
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
	case !instanceIDPattern.MatchString(instance),
		instance != InstanceID(instance, host, p.Slot, p.RevisionUID) && instance != InheritableID(instance, host, p.Service):
		return Placement{}, fmt.Errorf("the instance ID does not belong to slot %s", p.Slot)
	}
	return p, nil
}

// Authorize checks that the signed token entitles a host to run inst. inst.Host must be the host's
// authenticated name. Revocation is checked separately, with routetable.Route.IsRevoked.
func (verify TokenVerifier) Authorize(token string, inst Instance) error {
	p, err := verify.VerifyPlacement(token, inst.Host, inst.ID)
	if err != nil {
		return err
	}
	if inst.Service != p.Service || inst.Revision != p.Revision || inst.RevisionUID != p.RevisionUID || inst.Slot != p.Slot || inst.Task != (p.QueueID != "") {
		return errors.New("the assignment token is for another slot")
	}
	if inst.Address == "" && (p.NoPort || p.PodNetwork && inst.State != InstanceLive || !inst.State.HasProcess()) {
		return nil // it needs no port, or was never given one
	}
	addr, err := netip.ParseAddrPort(inst.Address)
	if ip := addr.Addr(); p.PodNetwork && ip.IsGlobalUnicast() && ip.Zone() == "" && !ip.Is4In6() {
		p.IP = ip.String() // never a gateway's own loopback address, or its cloud's link-local ones
	}
	if err != nil || addr.String() != inst.Address || addr.Addr().String() != p.IP {
		return fmt.Errorf("the address is not a port on %s", p.IP)
	}
	return nil
}

// SlotID returns the ID of a revision's slot, in the form REVISION.INDEX.
func SlotID(revision string, index int) string { return fmt.Sprintf("%s.%d", revision, index) }
