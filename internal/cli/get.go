package cli

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type getCmd struct {
	Name     string   `arg:"" optional:"" name:"name|kind" noun:"service" help:"A workload, a kind (see 'kinds') or KIND/NAME. Default: services and pools."`
	Of       string   `arg:"" optional:"" name:"name" help:"After a kind, the name of one resource."`
	All      bool     `help:"Print manifests for everything that is declared, except previews. Secrets and credentials appear only by name."`
	Settings bool     `help:"Show only a service's health contract, policy and other settings, with their defaults."`
	ShowEnv  bool     `help:"Show the values of environment variables."`
	Selector []string `short:"l" placeholder:"KEY=VALUE" help:"List only services with these labels. Also accepts KEY!=VALUE, KEY and !KEY."`
	App      string   `placeholder:"APP" help:"List only the services, pools and jobs of this application."`
}

// listers has the commands for what can be listed but is not configuration. name may be empty.
var listers = map[string]func(c *invocation, cl *client, name string) error{
	"secrets": func(c *invocation, cl *client, name string) error {
		if name != "" {
			return describeSecret(c, cl, name)
		}
		return listSecrets(c, cl)
	},
	"overrides":  listOverrides,
	"alerts":     func(c *invocation, cl *client, name string) error { return (&alertsListCmd{Service: name}).Run(c, cl) },
	"jobs":       listOnly(listJobs),
	"volumes":    listOnly(listVolumes),
	"previews":   listOnly(listPreviews),
	"backups":    listBackups,
	"hosts":      listOnly(listHosts),
	"gateways":   listOnly(listGateways),
	"probers":    listOnly(listProbers),
	"peers":      listOnly(listPeers),
	"identities": listOnly(listIdentities),
}

func listOnly(list func(*invocation, *client) error) func(*invocation, *client, string) error {
	return func(c *invocation, cl *client, name string) error {
		if name != "" {
			return errcode.New(errcode.Invalid, "omit the name", "this kind can only be listed")
		}
		return list(c, cl)
	}
}

func (cmd *getCmd) Run(c *invocation) error {
	switch {
	case cmd.Name != "" && cmd.All, len(cmd.Selector) > 0 && (cmd.All || cmd.Of != "" || cmd.Name != "" && cmd.Name != "services" && cmd.Name != "pools"):
		return naming.Invalidf("omit one of them", "cannot combine a name, --all and --selector")
	case cmd.App != "" && (cmd.All || cmd.Of != "" || !slices.Contains([]string{"", "services", "pools", "jobs"}, cmd.Name)):
		return naming.Invalidf("omit one of them", "cannot combine --app with a name or --all")
	case cmd.Name == "kinds":
		printKinds(c.out)
		return nil
	case cmd.Name == "schema":
		text, err := manifest.Schema()
		_, writeErr := c.env.Stdout.Write(text)
		return cmp.Or(err, writeErr)
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	switch {
	case cmd.All:
		return exportAll(c, cl)
	case cmd.App == "":
	case cmd.Name == "jobs":
		return listJobsOf(c, cl, cmd.App)
	case cmd.Name == "" && len(cmd.Selector) == 0:
		return showApplication(c, cl, cmd.App)
	default:
		return listServices(c, cl, cmd.Selector, cmd.App, cmd.Name == "pools")
	}
	kind, name, qualified := strings.Cut(cmd.Name, "/")
	if name = cmp.Or(name, cmd.Of); kind != "" && !qualified && name == "" && len(cmd.Selector) == 0 {
		// A workload takes precedence over a kind with the same name.
		if err = cmd.showWorkload(c, cl, kind); err == nil || exitCode(err) != ExitInvalid {
			return err
		}
	}
	plural := strings.TrimSuffix(strings.ToLower(kind), "s") + "s"
	switch list, k := listers[plural], apikind.Lookup(kind); {
	case name != "" && (plural == "services" || plural == "pools" || plural == "jobs"):
		return cmd.showWorkload(c, cl, name)
	case kind == "" || plural == "services" || plural == "pools":
		return listServices(c, cl, cmd.Selector, "", plural == "pools")
	case list != nil:
		return list(c, cl, name)
	case k != nil:
		return showResources(c, cl, ref{k, name})
	case err == nil:
		_, err = apikind.Parse(kind)
	}
	return err
}

func printKinds(p *printer) {
	rows := [][]string{{"service, pool, job", "Service, WorkerPool, Job", "-"}}
	for _, k := range apikind.All() {
		if k != serviceKind {
			rows = append(rows, []string{k.String(), k.GetName(), orDash(strings.Join(k.GetAliases(), ", "))})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listers)) {
		if name != "jobs" {
			rows = append(rows, []string{name, map[bool]string{true: "Secret", false: "-"}[name == "secrets"], "-"})
		}
	}
	p.printTable("KIND MANIFEST ALIASES", rows)
	p.line("\nFor the JSON Schema of manifests, run: fairlead get schema")
}

// showResources prints the resources of a kind, or the one that r names. As YAML, they are manifests.
func showResources(c *invocation, cl *client, r ref) error {
	all, err := c.listResources(cl, r)
	switch {
	case err != nil:
		return err
	case c.out.format == "yaml":
		w := &documentWriter{Writer: c.out}
		for _, x := range all {
			err = cmp.Or(err, showManifest(w.next(), x))
		}
		return err
	case r.name != "" && !c.out.isTable():
		return c.out.printProto(all[0])
	}
	return printMessage(c.out, &fairleadv1.ListResourcesResponse{Resources: all}, func(*fairleadv1.ListResourcesResponse) {
		if len(all) == 0 {
			c.out.line("None found. To create one, run: fairlead set %s FIELD=VALUE", r.kind.Ref("NAME"))
			return
		}
		printResources(c.out, r.kind, all)
	})
}

// showManifest prints r's manifest. That of a resource which apply would refuse, such as a job's queue, is a comment.
func showManifest(w io.Writer, r *fairleadv1.Resource) error {
	if !r.GetManaged() {
		return manifest.ExportResource(w, r)
	}
	var text strings.Builder
	err := manifest.ExportResource(&text, r)
	fmt.Fprintln(w, "# Fairlead manages this, so it cannot be applied.")
	for line := range strings.Lines(text.String()) {
		fmt.Fprint(w, "# ", line)
	}
	return err
}

// documentWriter separates the documents of a YAML stream.
type documentWriter struct {
	io.Writer
	started bool
}

func (w *documentWriter) next() io.Writer {
	if w.started {
		fmt.Fprintln(w, "---")
	}
	w.started = true
	return w
}

// exportAll prints manifests for all secrets, workloads and resources, or nothing if that fails.
func exportAll(c *invocation, cl *client) error {
	if c.out.format == "json" {
		return errcode.New(errcode.Invalid, "use -o yaml", "--all prints manifests, which are YAML")
	}
	var text bytes.Buffer
	w := &documentWriter{Writer: &text}
	temporary, err := readPreviewObjects(c, cl) // applied elsewhere, they would never expire
	if err != nil {
		return err
	}
	secrets, err := cl.secrets.ListSecrets(c.ctx, &fairleadv1.ListSecretsRequest{})
	for _, s := range secrets.GetSecrets() {
		if !slices.Contains(temporary.secrets, s.GetName()) {
			err = cmp.Or(err, manifest.ExportSecret(w.next(), s))
		}
	}
	for _, k := range apikind.All() {
		if err != nil {
			return apiError(err)
		}
		all, listErr := c.listResources(cl, ref{kind: k})
		if errcode.HasReason(listErr, errcode.ReasonPermissionDenied) {
			fmt.Fprintf(c.env.Stderr, "warning: the kind %s is omitted, because you may not read it\n", k.GetName())
		} else if err = listErr; err == nil && k == serviceKind {
			all = slices.DeleteFunc(all, func(r *fairleadv1.Resource) bool { return slices.Contains(temporary.workloads, r.GetName()) })
			all, err = exportWorkloads(c, cl, w, all, temporary.workloads)
		}
		for _, r := range all {
			if len(r.GetProblems()) > 0 && r.GetProblems()[0].GetReason() == "UnreadableRecord" {
				return errcode.New(errcode.NeedsOperator, "apply it again, or delete it", "cannot export %s: its record is corrupt", k.Ref(r.GetName()))
			}
			if isDefault := k.GetSingleton() && r.GetVersion() == 0; !isDefault && !r.GetManaged() && r.GetState() != fairleadv1.Resource_STATE_DELETING {
				r.Version = nil // it means nothing in another cluster
				err = cmp.Or(err, manifest.ExportResource(w.next(), r))
			}
		}
	}
	if err == nil {
		_, err = c.out.Write(text.Bytes())
	}
	return err
}

// exportWorkloads prints the deployed workloads with their settings, except the omitted ones, and returns the settings that remain.
func exportWorkloads(c *invocation, cl *client, w *documentWriter, settings []*fairleadv1.Resource, omitted []string) ([]*fairleadv1.Resource, error) {
	services, err := cl.ListServices(c.ctx, &fairleadv1.ListServicesRequest{})
	jobs, jobsErr := cl.jobs.ListJobs(c.ctx, &fairleadv1.ListJobsRequest{})
	for _, summary := range services.GetServices() {
		if summary.GetGeneration() == 0 || slices.Contains(omitted, summary.GetService()) {
			continue
		}
		s, loadErr := loadListedService(c, cl, summary)
		if errors.Is(loadErr, errcode.NotFound) || s.GetDeleted() { // its deletion may have just ended
			continue
		} else if loadErr != nil {
			return nil, loadErr
		}
		var own *fairleadv1.ServiceSettings
		i := slices.IndexFunc(settings, func(r *fairleadv1.Resource) bool { return r.GetName() == s.GetService() })
		if i >= 0 && len(settings[i].GetProblems()) == 0 {
			own = settings[i].GetService()
			settings = slices.Delete(settings, i, i+1)
		}
		err = cmp.Or(err, manifest.Export(w.next(), s, own))
	}
	for _, j := range jobs.GetJobs() {
		if !j.GetDeleting() && !slices.Contains(omitted, j.GetName()) {
			err = cmp.Or(err, manifest.ExportJob(w.next(), j))
		}
	}
	return settings, cmp.Or(err, jobsErr)
}

// loadService returns the deployed settings and the status of a service or pool.
func loadService(inv *invocation, cl *client, name string) (*fairleadv1.Service, *fairleadv1.GetStatusResponse, error) {
	resp, err := cl.GetService(inv.ctx, &fairleadv1.GetServiceRequest{Service: name})
	if err != nil {
		return nil, nil, apiError(err)
	}
	status, err := cl.GetStatus(inv.ctx, &fairleadv1.GetStatusRequest{Service: name, OmitInstances: true})
	if err != nil {
		return nil, nil, apiError(err)
	}
	return settingsToShow(inv, resp, status), status, nil
}

// loadListedService is like loadService. It omits the status, which is costly, unless that can affect the settings.
func loadListedService(inv *invocation, cl *client, listed *fairleadv1.ServiceSummary) (*fairleadv1.Service, error) {
	if listed.GetRollout() == "complete" {
		resp, err := cl.GetService(inv.ctx, &fairleadv1.GetServiceRequest{Service: listed.GetService()})
		isSettled := resp.GetService().GetGeneration() == listed.GetGeneration() && resp.GetLastSuccessful() == nil
		if err == nil && isSettled {
			return resp.GetService(), nil
		}
	}
	s, _, err := loadService(inv, cl, listed.GetService())
	return s, err
}

// showWorkload prints the configuration of a service of any source, a pool or a job.
func (cmd *getCmd) showWorkload(c *invocation, cl *client, name string) error {
	s, status, err := loadService(c, cl, name)
	if err != nil && !errors.Is(err, errcode.NotFound) {
		return err
	}
	if err != nil {
		if job, _ := c.findJob(cl, name); job != nil && cmd.Settings {
			return noSettingsError(name, "job")
		} else if job != nil {
			return printJobSpec(c, job, cmd.ShowEnv)
		}
	}
	settings, settingsErr := c.getResource(cl, ref{serviceKind, name})
	if errors.Is(settingsErr, errcode.NotFound) { // a pool has none
		settingsErr = err
	}
	if !cmd.ShowEnv {
		redactEnv(s.GetTemplate())
	}
	switch {
	case settingsErr != nil:
		return settingsErr
	case cmd.Settings && s.GetTemplate().GetKind() == string(workload.PoolWorkload):
		return noSettingsError(name, "pool")
	case c.out.format == "yaml" && s == nil:
		return manifest.ExportResource(c.out, settings)
	case c.out.format == "yaml":
		return manifest.Export(c.out, s, settings.GetService())
	case !c.out.isTable() && (s == nil || cmd.Settings):
		return c.out.printProto(settings)
	case !c.out.isTable():
		return c.out.printProto(s)
	case s != nil && !cmd.Settings:
		sanitizeFields(s)
		printService(c.out, s)
		sanitizeFields(status)
		c.out.line("%-16s %s", "health", healthText(status.GetHealth()))
	default:
		c.out.line("%-16s %s", "service", name)
	}
	if err = cmd.printSettings(c.out, settings); err == nil && cmd.Settings {
		printRegionDefault(c, cl)
	}
	return err
}

// printSettings prints the settings that are declared or, with --settings, all that are in effect.
func (cmd *getCmd) printSettings(p *printer, r *fairleadv1.Resource) error {
	if r == nil {
		return nil
	}
	sanitizeFields(r)
	s, status := r.GetService(), r.GetServiceStatus()
	if cmd.Settings {
		s.Health, s.Policy = status.GetHealth(), status.GetPolicy()
	}
	if bound := status.GetBoundSources(); len(bound) > 0 {
		p.line("%-16s %s", "bound to", strings.Join(bound, ", "))
	}
	if printProblems(p, r.GetName(), r.GetProblems()); proto.Size(s) == 0 {
		return nil
	}
	p.line("")
	err := manifest.WriteMessage(p, s)
	printMessages(p, "# ", status.GetRegions())
	return err
}

// settingsToShow returns the settings of a service, and warns if the last ones requested do not serve. Those of
// a failed release are not shown, so that an export does not deploy it again.
func settingsToShow(inv *invocation, resp *fairleadv1.GetServiceResponse, status *fairleadv1.GetStatusResponse) *fairleadv1.Service {
	s, r := resp.GetService(), status.GetRollout()
	warn := func(format string, args ...any) { fmt.Fprintf(inv.env.Stderr, "warning: "+format+"\n", args...) }
	switch last, failed := resp.GetLastSuccessful(), status.GetFailedRelease() != nil; {
	case last != nil && failed:
		warn("the last release of %s failed or was rolled back, so this is the template from before it; see `fairlead status %[1]s`", s.GetService())
		return last
	case last != nil, failed:
		warn("these settings of %s are requested, but are not in effect; see `fairlead status %[1]s`", s.GetService())
	case phaseOf(r) == service.PhaseRollingBack, phaseOf(r) == service.PhaseProgressing:
		warn("the rollout of %s is unfinished, and %s serves with other settings", r.GetRevision(), r.GetBaseline())
	}
	return s
}

// redactEnv hides the values of environment variables in t, which may be nil.
func redactEnv(t *fairleadv1.Template) {
	for name := range t.GetEnv() {
		t.Env[name] = manifest.Redacted
	}
	for _, s := range t.GetSidecars() {
		for name := range s.GetEnv() {
			s.Env[name] = manifest.Redacted
		}
	}
}

func listServices(inv *invocation, cl *client, terms []string, application string, onlyPools bool) error {
	selector, err := naming.ParseSelector(terms)
	if err != nil {
		return err
	}
	resp, err := cl.ListServices(inv.ctx, &fairleadv1.ListServicesRequest{})
	if err != nil {
		return apiError(err)
	}
	resp.Services = slices.DeleteFunc(resp.Services, func(s *fairleadv1.ServiceSummary) bool {
		return !selector.Matches(s.GetLabels()) || application != "" && s.GetApplication() != application ||
			onlyPools && s.GetKind() != string(workload.PoolWorkload)
	})
	return printMessage(inv.out, resp, func(m *fairleadv1.ListServicesResponse) {
		heading, ifEmpty := "SERVICE HEALTH REVISION HEALTHY ROLLOUT SOURCE URL",
			"No services found. Create one with `fairlead deploy NAME -- COMMAND`."
		if onlyPools {
			heading, ifEmpty = "POOL HEALTH REVISION HEALTHY ROLLOUT QUEUE",
				"No pools found. Create one with `fairlead deploy NAME --pool -- COMMAND`."
		}
		if len(selector) > 0 {
			ifEmpty = "No services match the selector."
		}
		showApp := application == "" && slices.ContainsFunc(m.GetServices(), func(s *fairleadv1.ServiceSummary) bool { return s.GetApplication() != "" })
		if showApp {
			heading = strings.Replace(heading, " ", " APP ", 1)
		}
		printList(inv.out, heading, ifEmpty, m.GetServices(), func(s *fairleadv1.ServiceSummary) []string {
			h := s.GetHealth()
			row := []string{s.GetService(), healthStateText(h), orDash(s.GetRevision()), healthyCountText(h), rolloutCell(s)}
			if showApp {
				row = slices.Insert(row, 1, orDash(s.GetApplication()))
			}
			if onlyPools {
				return append(row, orDash(s.GetQueue()))
			}
			return append(row, orDash(s.GetSource()), urlText(s))
		})
	})
}

// rolloutCell does not call a release complete while it can still be rolled back.
func rolloutCell(s *fairleadv1.ServiceSummary) string {
	if s.GetRollout() == "complete" && s.GetRolloutPhase() == string(service.PhaseWatching) {
		return "watching"
	}
	return orDash(s.GetRollout())
}

// printService prints a service's desired state.
func printService(p *printer, s *fairleadv1.Service) {
	rows := append([][2]string{
		{workload.WorkloadKind(s.GetTemplate().GetKind()).Noun(), s.GetService()},
		{"generation", fmt.Sprintf("%d, by %s at %s", s.GetGeneration(), orDash(s.GetUpdatedBy()), formatTime(s.GetUpdatedAt()))},
	}, manifest.Fields(s)...)
	if s.GetDeleted() {
		rows = append(rows, [2]string{"deleted", "deletion in progress"})
	}
	if s.GetPaused() {
		rows = append(rows, [2]string{"paused", "to resume: fairlead rollout resume " + s.GetService()})
	}
	for _, r := range rows {
		if r[1] != "" {
			p.line("%-16s %s", safetext.Line(r[0]), safetext.Line(r[1]))
		}
	}
}
