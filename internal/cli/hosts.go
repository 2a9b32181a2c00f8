package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type hostsCmd struct {
	Drain   hostsDrainCmd   `cmd:"" help:"Move a host's instances to other hosts and stop placing new ones on it; exit 1 if they cannot move."`
	Undrain hostsUndrainCmd `cmd:"" help:"Allow new instances on a drained host, and forget what has failed on it. Services spread back onto it after five minutes."`
	Retire  hostsRetireCmd  `cmd:"" help:"Remove a host and, unless it joined by attestation, permanently revoke its name. Its instances move to other hosts."`
}

type hostArg struct {
	Name string `arg:"" noun:"host" help:"Name of the host."`
}

type hostsRetireCmd struct{ hostArg }

func (cmd *hostsRetireCmd) Run(c *invocation, cl *client) error {
	if _, err := cl.admin.RetireHost(c.ctx, &fairleadv1.RetireHostRequest{Name: cmd.Name}); err != nil {
		return apiError(err)
	}
	warnOfLostVolumes(c, cl, cmd.Name)
	identities, _ := cl.identity.ListIdentities(c.ctx, &fairleadv1.ListIdentitiesRequest{}) // the host is retired either way
	for _, id := range identities.GetIdentities() {
		if id.GetRole() == "host" && id.GetName() == cmd.Name && id.GetRevoked() == nil && c.out.isTable() {
			c.out.line("host %s is retired; its binding lets it join again", cmd.Name)
			return nil
		}
	}
	return printRetired(c.out, "host", cmd.Name)
}

type hostsDrainCmd struct {
	hostArg
	settleFlags
}

// defaultDrainWait allows for instances that are slow to start and to stop.
const defaultDrainWait = 30 * time.Minute

func (cmd *hostsDrainCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.admin.DrainHost(c.ctx, &fairleadv1.DrainHostRequest{Name: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	d := resp.GetDetail()
	if !cmd.NoWait && !drainEnded(d) {
		fmt.Fprintf(c.env.Stderr, "host %s: %s\n", cmd.Name, sanitize(d.GetMessage()))
		err := c.settle(cmd.Wait, pendingChange{"the drain of host " + cmd.Name, "fairlead get hosts", defaultDrainWait, func() (_ bool, err error) {
			d, err = cmd.progress(c, cl)
			return drainEnded(d), err
		}})
		if err != nil {
			return err
		}
	}
	sanitizeFields(d)
	value := map[string]string{"host": cmd.Name, "state": "draining", "reason": d.GetReason(), "detail": d.GetMessage()}
	if err := c.out.printValueOrLine(value, "host %s: %s", cmd.Name, d.GetMessage()); err != nil || d.GetReason() != "DrainBlocked" {
		return err
	}
	return errcode.New(errcode.NeedsOperator, "the drain continues once the cause is removed; to cancel it, run: fairlead cluster hosts undrain "+cmd.Name,
		"host %s accepts no new instances, but cannot be emptied", cmd.Name)
}

func drainEnded(d *fairleadv1.Condition) bool {
	return d.GetReason() == "HostDrained" || d.GetReason() == "DrainBlocked"
}

// progress returns the state of the drain.
func (cmd *hostsDrainCmd) progress(c *invocation, cl *client) (*fairleadv1.Condition, error) {
	resp, err := cl.admin.ListHosts(c.ctx, &fairleadv1.ListHostsRequest{})
	if err != nil {
		return nil, err
	}
	for _, h := range resp.GetHosts() {
		switch state := h.GetState(); {
		case h.GetName() != cmd.Name:
		case state == "draining" || state == "leaving":
			return h.GetDetail(), nil
		case state == "left":
			return &fairleadv1.Condition{Reason: "HostDrained", Message: "Drain complete: the host has shut down."}, nil
		}
	}
	return nil, errcode.New(errcode.Superseded, "run `fairlead get hosts`", "host %s was undrained, retired or revoked before the drain finished", cmd.Name)
}

type hostsUndrainCmd struct{ hostArg }

func (cmd *hostsUndrainCmd) Run(c *invocation, cl *client) error {
	if _, err := cl.admin.UndrainHost(c.ctx, &fairleadv1.UndrainHostRequest{Name: cmd.Name}); err != nil {
		return apiError(err)
	}
	value := map[string]string{"host": cmd.Name, "state": "not draining"}
	return c.out.printValueOrLine(value, "host %s accepts new instances again", cmd.Name)
}

func listHosts(c *invocation, cl *client) error {
	req := &fairleadv1.ListHostsRequest{}
	return callAndPrint(c, cl.admin.ListHosts, req, func(m *fairleadv1.ListHostsResponse) {
		const columns = "HOST ZONE CONNECTED LAST-SEEN INSTANCES STATE DISK-FREE MEMORY-RESERVED CPU-RESERVED LABELS"
		printRows(c.out, columns, m.GetHosts(), func(h *fairleadv1.HostStatus) []string {
			row := []string{
				h.GetName(), h.GetZone(), yesNo(h.GetConnected()), lastSeenText(h.GetConnected(), h.GetLastSeenAge()), fmt.Sprint(h.GetInstances()),
				orDash(h.GetState()), formatBytes(h.GetFreeBytes()),
				workload.FormatMemory(h.GetReservedMemoryBytes()) + "/" + workload.FormatMemory(h.GetMemoryBytes()),
				fmt.Sprintf("%dm/%dm", h.GetReservedMilliCpu(), h.GetMilliCpu()), orDash(operatorLabels(h.GetLabels())),
			}
			if h.GetKubernetes() { // its cluster has the zones and capacity
				row[1], row[6], row[7], row[8], row[9] = "-", "-", "-", "-", "(Kubernetes runtime)"
			}
			if h.GetPausedReason() != "" {
				row[5] = cmp.Or(h.GetState(), "paused")
			}
			return row
		})
		for _, h := range m.GetHosts() {
			if h.GetDetail().GetMessage() != "" {
				c.out.line("%s: %s", h.GetName(), h.GetDetail().GetMessage())
			}
			if h.GetPausedReason() != "" {
				c.out.line("%s is paused, and cannot start or stop pods: %s", h.GetName(), h.GetPausedReason())
			} else if h.GetUnschedulableReason() != "" {
				c.out.line("%s is not accepting new instances: %s", h.GetName(), h.GetUnschedulableReason())
			}
		}
		printMessages(c.out, "", m.GetNotes())
	})
}

// operatorLabels lists a host's labels, except the well-known ones that every host has.
func operatorLabels(labels map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if !strings.Contains(key, "kubernetes.io/") {
			pairs = append(pairs, key+"="+labels[key])
		}
	}
	return strings.Join(pairs, ",")
}
