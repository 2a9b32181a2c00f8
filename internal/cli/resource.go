package cli

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var serviceKind = apikind.For(&pb.ServiceSettings{})

// ref names a resource. Its name is empty if it stands for all resources of the kind.
type ref struct {
	kind *apikind.Kind
	name string
}

func (r ref) String() string { return r.kind.Ref(r.name) }

// parseRef parses KIND/NAME, the full name of a singleton kind, or the name of a workload. bare is set for
// the last of these.
func parseRef(text string) (r ref, bare bool, err error) {
	kind, name, qualified := strings.Cut(text, "/")
	if k := apikind.Lookup(text); k != nil && k.GetSingleton() && k.String() == text {
		return ref{k, apikind.Singleton}, false, nil
	} else if !qualified {
		return ref{serviceKind, text}, true, nil
	}
	if r.kind, err = apikind.Parse(kind); err == nil && name == "" {
		err = naming.Invalidf("use KIND/NAME", "no name follows the kind %s", r.kind)
	}
	return ref{r.kind, name}, false, err
}

// cutKind returns the name in KIND/NAME if KIND is the given one, or its plural.
func cutKind(text, want string) (name string, ok bool) {
	kind, name, qualified := strings.Cut(text, "/")
	return name, qualified && strings.TrimSuffix(strings.ToLower(kind), "s") == want
}

func (inv *invocation) getResource(cl *client, r ref) (*pb.Resource, error) {
	resp, err := cl.GetResource(inv.ctx, &pb.GetResourceRequest{Kind: r.kind.GetName(), Name: r.name})
	return resp.GetResource(), apiError(err)
}

// listResources returns all resources of a kind, or only the one that r names.
func (inv *invocation) listResources(cl *client, r ref) (all []*pb.Resource, _ error) {
	if r.name != "" {
		one, err := inv.getResource(cl, r)
		return []*pb.Resource{one}, err
	}
	for req := (&pb.ListResourcesRequest{Kind: r.kind.GetName()}); ; {
		page, err := cl.ListResources(inv.ctx, req)
		if all, req.PageToken = append(all, page.GetResources()...), page.GetNextPageToken(); req.PageToken == "" {
			return all, apiError(err)
		}
	}
}

// resourceToEdit returns the spec and version of a resource. With create, a missing one has an empty spec.
func (inv *invocation) resourceToEdit(cl *client, r ref, create bool) (*pb.Resource, error) {
	current, err := inv.getResource(cl, r)
	if r.kind == serviceKind && errors.Is(err, errcode.NotFound) {
		if kind := identify(inv, cl, r.name); kind == "pool" || kind == "job" {
			return nil, noSettingsError(r.name, kind)
		}
	}
	if create && errors.Is(err, errcode.NotFound) {
		return apikind.New(r.name, r.kind.NewSpec()), nil
	} else if err != nil {
		return nil, err
	}
	_, spec := apikind.SpecOf(current)
	next := apikind.New(r.name, spec)
	next.Version = current.Version
	return next, nil
}

func noSettingsError(name, kind string) error {
	return errcode.New(errcode.Invalid, "run `fairlead get "+name+"` to see how it is deployed",
		"%s is a %s, so it has no health contract, policy or exposure", name, kind)
}

// changeFlags are the flags of the commands that change one resource.
type changeFlags struct {
	DryRun bool `help:"Validate the change and show its effect, but change nothing."`
	Force  bool `help:"Accept a change that is refused as unsafe."`
}

// edit changes a resource with change, and prints the result. If someone else writes the resource meanwhile,
// it starts again.
func (f changeFlags) edit(c *invocation, cl *client, r ref, create bool, change func(spec proto.Message) error) (*pb.ResourceResult, error) {
	for attempt := 1; ; attempt++ {
		next, err := c.resourceToEdit(cl, r, create)
		if err != nil {
			return nil, err
		}
		_, spec := apikind.SpecOf(next)
		if err := change(spec); err != nil {
			return nil, err
		}
		resp, err := cl.ApplyResources(c.ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{next}, DryRun: f.DryRun, Force: f.Force})
		if err = apiError(err); errcode.HasReason(err, apikind.ReasonStaleVersion) && attempt < 5 {
			continue
		} else if err != nil {
			return nil, err
		}
		return resp.GetResults()[0], f.print(c, resp.GetResults()[0])
	}
}

func (f changeFlags) print(c *invocation, result *pb.ResourceResult) error {
	return printMessage(c.out, result, func(r *pb.ResourceResult) { printResult(c.out, r, f.DryRun) })
}

// resultName returns the object of a result as it is written on the command line.
func resultName(r *pb.ResourceResult) string {
	if k := apikind.Lookup(r.GetKind()); k != nil {
		return k.Ref(r.GetName())
	} else if r.GetKind() == "Workload" {
		return r.GetName()
	}
	return strings.ToLower(r.GetKind()) + "/" + r.GetName()
}

func enumText(value any) string {
	name := fmt.Sprint(value)
	return strings.ToLower(name[strings.LastIndex(name, "_")+1:])
}

func printResult(w io.Writer, r *pb.ResourceResult, dryRun bool) {
	fmt.Fprintln(w, strings.TrimSuffix(resultName(r), "/"), enumText(r.GetAction())+map[bool]string{true: " (dry run)"}[dryRun])
	for _, n := range r.GetNotes() {
		fmt.Fprintln(w, " ", sanitize(n.GetMessage()))
	}
}

// printResources prints a table with the columns that the kind declares, followed by any problems.
func printResources(p *printer, k *apikind.Kind, all []*pb.Resource) {
	heading := "NAME STATE"
	rows := make([][]string, len(all))
	for i, r := range all {
		if rows[i] = []string{r.GetName(), enumText(r.GetState())}; r.GetState() == pb.Resource_STATE_FAILING {
			rows[i][1] = p.colorize(red, rows[i][1])
		}
	}
	for _, column := range k.GetColumns() {
		title, path, _ := strings.Cut(column, "=")
		heading += " " + title
		for i, r := range all {
			rows[i] = append(rows[i], orDash(cellText(r, path)))
		}
	}
	p.printTable(heading, rows)
	for _, r := range all {
		printProblems(p, r.GetName(), r.GetProblems())
	}
}

// cellText returns the values at a column's path.
func cellText(r *pb.Resource, path string) string {
	path, count := strings.CutPrefix(path, "#")
	root, path, _ := strings.Cut(path, ".")
	_, m := apikind.SpecOf(r)
	if root == "status" {
		m = apikind.StatusOf(r)
	}
	if m == nil {
		return ""
	}
	values := valuesAt(m.ProtoReflect(), path)
	if count {
		return strconv.Itoa(len(values))
	}
	return joinValues(values)
}

// joinValues separates values with commas, or with semicolons if any contains a space.
func joinValues(values []string) string {
	if slices.ContainsFunc(values, func(v string) bool { return strings.Contains(v, " ") }) {
		return strings.Join(values, "; ")
	}
	return strings.Join(values, ", ")
}

// valuesAt formats the values at a path of JSON names, which may lead through lists.
func valuesAt(m protoreflect.Message, path string) (texts []string) {
	name, rest, nested := strings.Cut(path, ".")
	f := m.Descriptor().Fields().ByJSONName(name)
	var values []protoreflect.Value
	if f.IsList() {
		for i := range m.Get(f).List().Len() {
			values = append(values, m.Get(f).List().Get(i))
		}
	} else if m.Has(f) || !f.HasPresence() {
		values = append(values, m.Get(f))
	}
	for _, v := range values {
		if nested {
			texts = append(texts, valuesAt(v.Message(), rest)...)
		} else {
			texts = append(texts, valueText(f, v))
		}
	}
	return texts
}

func valueText(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	if f.Enum() != nil {
		return enumText(f.Enum().Values().ByNumber(v.Enum()).Name())
	} else if f.Message() == nil {
		return v.String()
	}
	switch m := v.Message().Interface().(type) {
	case *durationpb.Duration:
		return shortDuration(m.AsDuration().Round(time.Second))
	case *timestamppb.Timestamp:
		return formatTimeToMinute(m)
	case *pb.RoleGrant:
		return grantsText([]*pb.RoleGrant{m})
	}
	fields := apikind.Fields(v.Message().Interface())
	var parts []string
	for _, path := range slices.Sorted(maps.Keys(fields)) {
		parts = append(parts, path+"="+fields[path])
	}
	return strings.Join(parts, " ")
}

// showStatus prints the state of a resource that is not a workload.
func showStatus(c *invocation, cl *client, name ref) error {
	r, err := c.getResource(cl, name)
	if err != nil {
		return err
	}
	return printMessage(c.out, r, func(r *pb.Resource) {
		if status := r.GetDefaultAccessStatus(); status != nil {
			printDefaultAccess(c.out, r.GetDefaultAccess(), status)
			return
		}
		c.out.line("%s %s", name, enumText(r.GetState()))
		_, spec := apikind.SpecOf(r)
		for _, m := range []proto.Message{spec, apikind.StatusOf(r)} {
			if m == nil {
				continue
			}
			for fields, i := m.ProtoReflect().Descriptor().Fields(), 0; i < fields.Len(); i++ {
				if f := fields.Get(i); !f.IsMap() && f.Name() != "tokens" {
					c.out.field(f.JSONName(), joinValues(valuesAt(m.ProtoReflect(), f.JSONName())))
				}
			}
		}
		if r.GetUpdatedAt() != nil {
			c.out.field("updated", fmt.Sprintf("by %s at %s", orDash(r.GetUpdatedBy()), formatTime(r.GetUpdatedAt())))
		}
		printProblems(c.out, r.GetName(), r.GetProblems())
	})
}

// printProblems prints the problems of the named resource.
func printProblems(p *printer, name string, problems []*pb.IntegrationProblem) {
	for _, problem := range problems {
		p.line("")
		p.line("%s: %s: %s", strings.TrimSuffix(name+": "+problem.GetSubject(), ": "), problem.GetReason(), sanitize(problem.GetMessage()))
		if problem.GetRemedy() != "" {
			p.line("  remedy: %s", sanitize(problem.GetRemedy()))
		}
	}
}
