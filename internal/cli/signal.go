package cli

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/internal/stream/regionsignal"
)

type signalCmd struct {
	Keygen    signalKeygenCmd    `cmd:"" help:"Create a signing key, in a file that also lists the regions and locations."`
	Publish   signalPublishCmd   `cmd:"" help:"Write the first document, or sign the current signal again."`
	Configure signalConfigureCmd `cmd:"" help:"Make this region follow the documents that a key file lists."`
	Show      signalShowCmd      `cmd:"" help:"Show the signal and its locations; exit 1 if one of them is not usable."`
}

type signalKeygenCmd struct {
	File      string   `arg:"" noun:"file" help:"Key file to create. A copy without secrets gets the suffix .pub."`
	Regions   []string `placeholder:"NAME" help:"All regions, separated by commas."`
	Locations []string `name:"location" sep:"none" placeholder:"URL" help:"Where regions read it: an https, http or s3 URL, or an absolute path. Repeatable."`
	WriteTo   []string `sep:"none" placeholder:"URL" help:"Where commands write the document, if not to the locations. May include USER:PASSWORD@. Repeatable."`
	From      string   `placeholder:"FILE" help:"Continue the signal of this key file or public copy: keep its settings and trust its keys."`
	Revoke    bool     `help:"With --from, trust only the new key."`
}

func (cmd *signalKeygenCmd) Run(c *invocation) (err error) {
	key := &regionsignal.KeyFile{SignalSources: federation.SignalSources{Federation: strings.ToLower(rand.Text())}}
	if cmd.From != "" {
		if key, err = regionsignal.LoadKeyFile(cmd.From); err != nil {
			return err
		}
	} else if cmd.Revoke {
		return errcode.New(errcode.Invalid, "name the previous key file or its public copy", "--revoke needs --from")
	}
	if cmd.Revoke {
		key.PublicKeys = nil
	}
	if cmd.Regions != nil {
		key.Regions = cmd.Regions
	}
	if cmd.Locations != nil {
		key.Locations, key.WriteTo = cmd.Locations, nil
	}
	if cmd.WriteTo != nil {
		key.WriteTo = cmd.WriteTo
	}
	key.Generate()
	if err := key.Create(cmd.File); err != nil {
		return err
	}
	public := cmd.File + regionsignal.PublicSuffix
	if !c.out.isTable() {
		return c.out.printValue(map[string]string{"keyFile": cmd.File, "publicFile": public, "federation": key.Federation})
	}
	c.out.line("Created %s and %s. Keep the key where operators can reach it during any outage.", cmd.File, public)
	switch {
	case cmd.From == "":
		c.out.line("Next, run `fairlead region signal publish %s`, then `fairlead region signal configure %s` in each region.", cmd.File, public)
	case cmd.Revoke:
		c.out.line("Next, run `fairlead region signal publish %s --adopt`, then `fairlead region signal configure %s` in each region.", cmd.File, public)
	default:
		c.out.line("Next, run `fairlead region signal configure %s` in each region, then `fairlead region signal publish %s`.", public, cmd.File)
	}
	return nil
}

type signalPublishCmd struct {
	File  string `arg:"" noun:"file" help:"Key file."`
	Adopt bool   `help:"Continue from the signal that the control plane has accepted, unless a document is newer."`
	After uint64 `placeholder:"N" help:"Use a sequence above N."`
}

func (cmd *signalPublishCmd) Run(c *invocation) error {
	w, err := regionsignal.OpenWriter(cmd.File)
	if err != nil {
		return err
	}
	o := regionsignal.PublishOptions{After: cmd.After}
	if cmd.Adopt {
		accepted, err := fetchRegionSignal(c)
		if err != nil {
			return err
		}
		// A region that has removed its sources knows only how far the sequence had advanced.
		if o.After = max(o.After, accepted.GetSequence()); accepted.GetSpec() != nil {
			o.Adopted = new(regionsignal.SignalFromProto(accepted))
		}
	}
	result, err := w.Publish(c.ctx, o)
	return printSignalWrite(c, result, err)
}

func fetchRegionSignal(c *invocation) (*fairleadv1.GetRegionSignalResponse, error) {
	cl, err := c.dial()
	if err != nil {
		return nil, err
	}
	defer cl.close()
	resp, err := cl.signals.GetRegionSignal(c.ctx, &fairleadv1.GetRegionSignalRequest{})
	return resp, apiError(err)
}

type signalKeyFlag struct {
	SignalKey string `placeholder:"FILE" help:"Write the region signal with this key file instead. It needs no control plane, and every region follows it."`
}

// writeSignal turns a region off or on in the signed signal, without contacting a control plane.
func (f signalKeyFlag) writeSignal(c *invocation, target shiftback.Target, entry federation.RegionSignal) error {
	region := target.Region
	if region == "" || target.Zone != "" {
		return errcode.New(errcode.Invalid, "set --region and not --zone", "the signal applies only to whole regions")
	}
	w, err := regionsignal.OpenWriter(f.SignalKey)
	if err != nil {
		return err
	}
	var result regionsignal.Result
	if entry.Off {
		entry.Actor = localActor()
		result, err = w.TurnOff(c.ctx, region, entry)
	} else {
		result, err = w.TurnOn(c.ctx, region)
	}
	if err := printSignalWrite(c, result, err); err != nil {
		return err
	}
	if !entry.Off && result.Changed && c.out.isTable() {
		c.out.line("The control plane of %s returns its traffic in steps. To follow them, run `fairlead region failover status` there.", region)
	}
	return nil
}

// localActor returns USER@HOST. Only the key is authenticated, not this name.
func localActor() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname()
	return name + "@" + cmp.Or(host, "unknown")
}

// printSignalWrite prints the outcome at each location, and returns err.
func printSignalWrite(c *invocation, r regionsignal.Result, err error) error {
	if len(r.Writes) == 0 {
		return err
	}
	type location struct {
		Location string `json:"location"`
		Written  bool   `json:"written"`
		Error    string `json:"error,omitempty"`
	}
	var locations []location
	var rows [][]string
	written := 0
	for _, w := range r.Writes {
		l, text := location{Location: w.Location, Written: w.Err == nil}, "written"
		if l.Written {
			written++
		} else {
			l.Error, text = w.Err.Error(), "failed: "+sanitize(w.Err.Error())
		}
		locations, rows = append(locations, l), append(rows, []string{w.Location, text})
	}
	signal := r.Document.Signal
	if c.out.isTable() {
		if err == nil {
			c.out.line("Signal %d%s is at %d of %d locations. %s", signal.Sequence, map[bool]string{false: " (unchanged)"}[r.Changed],
				written, len(rows), offRegionsText(regionsignal.OffRegions(signal)))
		}
		c.out.printTable("LOCATION RESULT", rows)
	} else {
		err = cmp.Or(err, c.out.printValue(map[string]any{"signal": signal, "changed": r.Changed, "locations": locations}))
	}
	if err == nil && written < len(rows) {
		fmt.Fprintln(c.env.Stderr, "fairlead: only regions that can read a written location follow this signal; "+
			"repeat the command to update the others")
		if 2*written <= len(rows) {
			fmt.Fprintln(c.env.Stderr, "  A failed location may hold a newer signal, which regions would keep. Check that traffic moves.")
		}
		return exitError{ExitInconclusive}
	}
	return err
}

func offRegionsText(off []string) string {
	return cmp.Or(formatIfSet("Off: %s.", sanitize(strings.Join(off, ", "))), "Every region is on.")
}

type signalConfigureCmd struct {
	File string `arg:"" noun:"file" help:"Public copy of the key file."`
	changeFlags
}

func (cmd *signalConfigureCmd) Run(c *invocation, cl *client) error {
	key, err := regionsignal.LoadKeyFile(cmd.File)
	if err != nil {
		return err
	}
	sources := []*fairleadv1.Resource{apikind.New(apikind.Singleton, regionsignal.SourcesProto(key.SignalSources))}
	resp, err := cl.ApplyResources(c.ctx, &fairleadv1.ApplyResourcesRequest{Resources: sources, DryRun: cmd.DryRun, Force: cmd.Force})
	if err != nil {
		return apiError(err)
	}
	return cmd.print(c, resp.GetResults()[0])
}

type signalShowCmd struct {
	File string `arg:"" optional:"" noun:"file" help:"Read the locations in this key file or public copy without a control plane. Default: ask the leader."`
}

func (cmd *signalShowCmd) Run(c *invocation) error {
	m, err := cmd.read(c)
	if err != nil {
		return err
	}
	unusable := slices.ContainsFunc(m.GetLocations(), func(l *fairleadv1.SignalLocation) bool { return l.GetProblem() != "" })
	return printOutcome(c.out, m, exitIf(unusable, ExitFailed), func(m *fairleadv1.GetRegionSignalResponse) {
		off := offRegionsText(regionsignal.OffRegions(regionsignal.SignalFromProto(m)))
		switch {
		case m.GetSpec() == nil:
			c.out.line("This region follows no signal. To set one, run `fairlead region signal configure`.")
		case m.GetSequence() == 0:
			c.out.line("No valid signal has been read.")
		case cmd.File == "":
			c.out.line("The leader has accepted signal %d. %s", m.GetSequence(), off)
		default:
			c.out.line("The newest known document is signal %d. %s", m.GetSequence(), off)
		}
		var rows [][]string
		for _, r := range m.GetRegions() {
			if r.GetOff() {
				rows = append(rows, []string{r.GetName(), fmt.Sprint(r.GetOffSequence()), yesNo(r.GetAutomatic()), orDash(r.GetActor()), orDash(r.GetReason())})
			}
		}
		if len(rows) > 0 {
			c.out.printTable("REGION OFF-SINCE AUTOMATIC BY REASON", rows)
			c.out.line("")
		}
		printSignalLocations(c.out, m.GetLocations())
	})
}

func (cmd *signalShowCmd) read(c *invocation) (*fairleadv1.GetRegionSignalResponse, error) {
	if cmd.File == "" {
		m, err := fetchRegionSignal(c)
		if isUnreachable(err) {
			err = &unreachableError{errcode.New(errcode.Unavailable,
				"to read the locations without a control plane, run `fairlead region signal show KEY.pub`", "%v", err)}
		}
		return m, err
	}
	key, err := regionsignal.LoadKeyFile(cmd.File)
	if err != nil {
		return nil, err
	}
	newest, readings := regionsignal.Inspect(c.ctx, key.SignalSources, cmd.File)
	return regionsignal.StatusProto(key.SignalSources, newest.Signal, readings), nil
}

func printSignalLocations(p *printer, locations []*fairleadv1.SignalLocation) {
	printList(p, "LOCATION SEQUENCE STATUS", "", locations, func(l *fairleadv1.SignalLocation) []string {
		sequence, status := orDash(formatIfSet("%d", l.GetSequence())), "ok"
		if l.GetProblem() != "" {
			status = l.GetProblem() + ": " + l.GetMessage()
		}
		return []string{l.GetLocation(), sequence, status}
	})
}
