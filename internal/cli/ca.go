package cli

import (
	"cmp"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

type caCmd struct {
	Status caStatusCmd `cmd:"" help:"Show the trusted roots, and what still depends on an old one."`
	Rotate caRotateCmd `cmd:"" help:"Add a new root and reissue certificates with it."`
	Retire caRetireCmd `cmd:"" help:"Finish a rotation: reject certificates from the old root."`
	Bundle caBundleCmd `cmd:"" help:"Print the trusted roots as PEM, for --ca-bundle or curl."`
}

type caStatusCmd struct{}

func (*caStatusCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ca.GetCAStatus, &pb.GetCAStatusRequest{}, func(m *pb.GetCAStatusResponse) {
		printCAStatus(c.out, m.GetStatus())
	})
}

type caRotateCmd struct{ settleFlags }

// defaultRotationWait is well above the minute for which a new root waits for slow roles.
const defaultRotationWait = 5 * time.Minute

func (cmd *caRotateCmd) Run(c *invocation, cl *client) error {
	current, err := cl.ca.GetCAStatus(c.ctx, &pb.GetCAStatusRequest{})
	if err != nil {
		return apiError(err)
	}
	req := &pb.RotateCARequest{Root: current.GetStatus().GetRoots()[0].GetFingerprint()}
	resp, err := cl.ca.RotateCA(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	text := "Added a new root. It starts to sign within a minute, and connected roles renew automatically."
	if !cmd.NoWait {
		text = "Added a new root, which now signs. Connected roles renew automatically."
		err = c.settle(cmd.Wait, pendingChange{"the switch to the new root", "fairlead cluster ca status", defaultRotationWait, func() (bool, error) {
			now, err := cl.ca.GetCAStatus(c.ctx, &pb.GetCAStatusRequest{})
			roots := now.GetStatus().GetRoots()
			return len(roots) > 0 && roots[0].GetFingerprint() != req.GetRoot(), err
		}})
	}
	if err != nil {
		return err
	}
	return printMessage(c.out, resp, func(*pb.RotateCAResponse) {
		c.out.line("%s", text)
		c.out.line("Follow the progress with `fairlead cluster ca status`, and finish with `fairlead cluster ca retire`.")
	})
}

type caRetireCmd struct {
	Force bool `help:"Retire the old root even if identities depend on it. They must then join again."`
}

func (cmd *caRetireCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ca.RetireCA, &pb.RetireCARequest{Force: cmd.Force}, func(*pb.RetireCAResponse) {
		c.out.line("Retired the old root. `fairlead cluster ca status` lists the identities that have not removed it yet.")
		c.out.line("Back up the CA directory and the store now, and replace copies of ca.crt with `fairlead cluster ca bundle`.")
	})
}

type caBundleCmd struct{}

func (*caBundleCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ca.GetTrustBundle, &pb.GetTrustBundleRequest{}, func(m *pb.GetTrustBundleResponse) {
		_, _ = c.out.Write(m.GetBundlePem()) // as with all output, a closed pipe is not an error
	})
}

func printCAStatus(out *printer, s *pb.CAStatus) {
	phase := identity.Phase(s.GetPhase())
	if s.GetSince() == nil {
		out.line("Phase: %s (never rotated)\n", phase)
	} else {
		out.line("Phase: %s since %s\n", phase, formatTimeToMinute(s.GetSince()))
	}
	var rows [][]string
	for i, root := range s.GetRoots() {
		use := "signing"
		if i > 0 && phase == identity.Distributing {
			use = "new, trusted"
		} else if i > 0 {
			use = "old, trusted"
		}
		rows = append(rows, []string{root.GetFingerprint(), formatTimeToMinute(root.GetExpires()), use})
	}
	out.printTable("ROOT EXPIRES USE", rows)
	if rows = nil; s.GetDependentCount() > 0 {
		for _, d := range s.GetDependents() {
			rows = append(rows, []string{d.GetRole() + "/" + d.GetName(), describeCADependent(phase, d)})
		}
		out.line("")
		out.printTable("IDENTITY STATE", rows)
		printIfSet(out, "... and %d more", int(s.GetDependentCount())-len(rows))
	}
	switch {
	case phase == identity.Distributing:
		out.line("\nThe new root signs once every replica has it, and gateways, hosts and relays have it or a minute has passed.")
	case phase == identity.Reissuing && s.GetDependentCount() == 0:
		out.line("\nNothing depends on the old root. To finish, run `fairlead cluster ca retire`.")
	case phase == identity.Reissuing:
		out.line("\nConnected roles and resolvers renew automatically. Start, renew or revoke the others, then run `fairlead cluster ca retire`.")
	}
}

func describeCADependent(phase identity.Phase, d *pb.CADependent) string {
	switch d.GetReason() {
	case "OldCertificate":
		return "uses the old root"
	case "OldConnection":
		return "an xDS client has connected with the old root; renew its identity, then restart it"
	case "RelayDisconnected":
		return "is not connected, so its xDS clients are unknown; start or revoke it"
	case "OldBundle":
		if phase == identity.Stable {
			return "still trusts the retired root"
		}
		return "does not have the new root yet"
	case "AttestedCertificates":
		return "attested certificates may use the old root until " + formatTimeToMinute(d.GetUntil())
	case "ReplicaBehind":
		return cmp.Or(d.GetError(), "has not applied this phase yet")
	case "LockedOut":
		if identity.Role(d.GetRole()) == identity.Caller {
			return "its root was retired; run `fairlead identity caller " + d.GetName() + " --reissue --force --out DIR`"
		}
		return "its root was retired; it must join again"
	}
	return d.GetReason()
}
