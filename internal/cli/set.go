package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type setCmd struct {
	Name        string   `arg:"" name:"service|kind/name" noun:"service" help:"Name of a service, or KIND/NAME. A resource is created if it does not exist."`
	Assignments []string `arg:"" optional:"" name:"field=value" sep:"none" help:"Fields as in a manifest, such as policy.owner=payments. Use += and -= for the elements of a list, FIELD- to unset, and =@FILE or =@- to read the value."`
	changeFlags
	Wait waitFlag `xor:"wait" help:"Wait for a source, sink or backup to be ready, as by default, or exit 1. A duration after the flag limits the wait. Default: 15s, or no limit for a backup."`

	NoWait bool `xor:"wait" help:"Return without waiting."`
}

func (cmd *setCmd) Run(c *invocation, cl *client) error {
	r, bare, err := parseRef(cmd.Name)
	if err != nil {
		return err
	}
	if bare && len(cmd.Assignments) == 0 {
		return errcode.New(errcode.Invalid, "give one such as policy.owner=payments", "no field to set")
	}
	assignments, err := cmd.parse(c)
	if err != nil {
		return err
	}
	// A misspelled name must not declare a new service, unless the fields say where its instances are.
	create := !bare || slices.ContainsFunc(assignments, func(a manifest.Assignment) bool {
		return a.Path == "endpoints" || a.Path == "sources" || strings.HasPrefix(a.Path, "policy.failover")
	})
	var assignErr error // which names its own file
	result, err := cmd.edit(c, cl, r, create, func(spec proto.Message) error {
		for _, a := range assignments {
			assignErr = cmp.Or(assignErr, a.Apply(spec))
		}
		return cmp.Or(assignErr, c.resolveCredentials("", spec))
	})
	if assignErr == nil && errors.Is(err, errcode.Invalid) {
		return withSourceFiles(err, assignments)
	}
	if bare && !create && errors.Is(err, errcode.NotFound) {
		return errcode.New(errcode.NotFound, "to declare it before it has instances, use service/"+r.name, "service %q not found", r.name)
	}
	waits := !cmd.DryRun && !cmd.NoWait
	switch {
	case err != nil || !waits:
		return err
	case r.kind.GetName() == kindBackupSchedule:
		return awaitFirstBackup(c, cl, r.name, cmd.Wait.limit)
	case connectsElsewhere(r.kind.GetName()):
		return awaitReady(c, cl, r, cmp.Or(cmd.Wait.limit, defaultReadyWait))
	}
	return requireGateways(result)
}

// withSourceFiles adds the files that the assignments read to an error about the resource as a whole.
func withSourceFiles(err error, assignments []manifest.Assignment) error {
	var sources []string
	for _, a := range assignments {
		if a.File != "" {
			sources = append(sources, a.Path+" from "+a.File)
		}
	}
	if len(sources) == 0 {
		return err
	}
	return fmt.Errorf("with %s: %w", strings.Join(sources, " and "), err)
}

// parse parses the assignments, and reads the files that they name.
func (cmd *setCmd) parse(c *invocation) (all []manifest.Assignment, _ error) {
	var kubeContext string
	for _, text := range cmd.Assignments {
		a, err := manifest.ParseAssignment(text)
		if all = append(all, a); err != nil {
			return nil, err
		}
		if a.Path == "kubernetes.context" {
			kubeContext = a.Value
		}
	}
	for i, a := range all {
		if file, ok := strings.CutPrefix(a.Value, "@"); ok && a.Path != "schedule" { // as in @daily
			var err error
			all[i].File = fileLabel(file)
			if all[i].Value, err = c.readValue(a.Path, file, kubeContext); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

// readValue returns the value that a file gives to a field. A kubeconfig is reduced to one context, with the
// files that it names embedded.
func (inv *invocation) readValue(field, file, kubeContext string) (string, error) {
	if field == "kubernetes.kubeconfig" && file != "-" {
		return embedKubeconfig(file, kubeContext)
	}
	content, err := inv.readInput(file, userfile.MaxManifestBytes)
	if err != nil {
		return "", err
	}
	text, err := userfile.Text(fileLabel(file), content)
	if err == nil && strings.TrimSpace(text) == "" {
		err = userfile.Errorf(fileLabel(file), 0, "the file for %s is empty; to unset the field, use %[1]s-", field)
	}
	return strings.TrimRight(text, " \n"), err
}

// awaitReady prints a resource once it is ready or failing. It exits with ExitFailed unless it is ready.
func awaitReady(c *invocation, cl *client, name ref, limit time.Duration) (err error) {
	var r *pb.Resource
	settled := 0 // one more poll lets a source claim its service names
	for start := time.Now(); settled < 2 && time.Since(start) < limit && retry.Sleep(c.ctx, 100*time.Millisecond); {
		if r, err = c.getResource(cl, name); err != nil {
			return err
		}
		if r.GetState() != pb.Resource_STATE_PROGRESSING {
			settled++
		}
	}
	if c.out.isTable() && r != nil {
		sanitizeFields(r)
		printResources(c.out, name.kind, []*pb.Resource{r})
	}
	if r.GetState() == pb.Resource_STATE_READY {
		return nil
	}
	fmt.Fprintf(c.env.Stderr, "%s is stored, but is not ready. Fairlead keeps trying; to check, run: fairlead status %[1]s\n", name)
	return exitError{ExitFailed}
}
