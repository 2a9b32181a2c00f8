package api

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/external/sourcelist"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	maxBatchAttempts = 3
	commitTimeout    = 30 * time.Second
)

// batch is one attempt to stage the changes of a request in a transaction.
type batch struct {
	*resourceAPI
	ctx    context.Context // has the transaction
	dryRun bool
	user   *permissions
	names  hostNameWatch
	// rollsBack marks an incident command, which may change what a cluster owns.
	rollsBack bool

	audited   []context.Context // one for each change, with its record
	ends      []func(error)
	templates []workload.Template // whose artifacts must be stored
	written   []*pb.ResourceResult
}

// transact commits what stage adds to a batch, and repeats it after a conflict with another writer.
func (a *resourceAPI) transact(ctx context.Context, dryRun bool, stage func(*batch) error) (err error) {
	begin := a.Store.Begin
	if dryRun {
		begin = a.Store.BeginDryRun
	}
	for attempt := 1; ; attempt++ {
		staging, txn := begin(ctx)
		b := &batch{resourceAPI: a, dryRun: dryRun, user: a.authorizer.permissions(ctx)}
		b.ctx = context.WithValue(staging, hostNameWatchKey{}, &b.names)
		_, b.names.since, _, _ = records.Get(staging, a.Store, kindHostNameChange, apikind.Singleton) // zero is safe
		if err = stage(b); err == nil {
			err = b.checkClosedSites()
		}
		if err == nil && !dryRun {
			err = b.commit(ctx, txn)
		}
		// Of the batches that add paths of one host name at the same time, only one succeeds in each round.
		conflict := store.AsConflict(err)
		if conflict == nil || ctx.Err() != nil || attempt >= maxBatchAttempts && conflict.Key.Kind != kindHostNameChange.Name {
			return err
		}
	}
}

// write commits txn, and returns the commit's sequence. It holds the locks that keep the batch's checks true until then.
func (b *batch) write(ctx context.Context, txn *table.Txn) (uint64, error) {
	defer b.artifacts.PauseGC()()
	for _, t := range b.templates {
		if err := b.artifacts.CheckUploaded(ctx, t); err != nil {
			return 0, err
		}
	}
	if len(b.names.hosts) > 0 && b.Store.Staged(b.ctx) > 0 {
		select {
		case b.hostNameCommit <- struct{}{}:
			defer func() { <-b.hostNameCommit }()
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		if err := b.names.stage(b.Store.At(ctx, nil), b.ctx, b.Store); err != nil {
			return 0, err
		}
	}
	// A caller that deletes its own user cancels ctx with this very commit.
	committing, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	return txn.Commit(audit.Batch(committing, b.audited...))
}

func (b *batch) commit(ctx context.Context, txn *table.Txn) error {
	sequence, err := b.write(ctx, txn)
	if err != nil {
		return err
	}
	txn.Finish()
	if len(b.ends) > 0 {
		audit.Skip(ctx) // each change has its own record
	}
	for _, end := range b.ends {
		end(nil)
	}
	for _, r := range b.written {
		r.Version = sequence
	}
	return nil
}

// change runs stage, which makes the change that request would make as a call of procedure. It gives the
// change an audit record if it writes anything, and says in an error what it concerns.
func (b *batch) change(subject, procedure string, request proto.Message, describe func(*audit.Record), stage func() error) error {
	rule, _ := rpcauth.RuleFor(procedure)
	commits, before := b.Store.Staged(b.ctx), b.desiredState(request)
	err := b.user.authorize(b.ctx, rule, request)
	if err == nil && !b.rollsBack {
		err = b.checkOwner(b.ctx, request)
	}
	if err == nil {
		err = stage()
	}
	if err != nil {
		// The service's users may read the call's record, so it must not show the rest of the batch.
		audit.Annotate(b.ctx, func(r *audit.Record) { r.Object = "" })
		b.auditor.describeRequest(b.Store.At(b.ctx, nil), rule, request)
		audit.Annotate(b.ctx, describe)
		return fmt.Errorf("%s: %w", subject, WithErrorCode(err))
	}
	if b.auditor.Recorder != nil && !b.dryRun && commits != b.Store.Staged(b.ctx) {
		ctx, end := b.auditor.Recorder.Begin(b.Store.At(b.ctx, nil), audit.NewRecord(identity.PeerFromContext(b.ctx), path.Base(procedure)), false)
		b.auditor.describeRequest(ctx, rule, request)
		audit.Annotate(ctx, describe)
		if after := b.desiredState(request); after.Generation != before.Generation {
			auditChange(ctx, after)
		}
		b.audited, b.ends = append(b.audited, ctx), append(b.ends, end)
	}
	return nil
}

// desiredState returns the staged desired state of the service or pool that request names, or else the zero value.
func (b *batch) desiredState(request proto.Message) (d service.Desired) {
	if named, ok := request.(interface{ GetService() string }); ok {
		d, _, _, _ = records.Get(b.ctx, b.Store, service.KindDesired, named.GetService()) // the request itself reports a failure
	}
	return d
}

// changeResource is like change for a resource.
func (b *batch) changeResource(kindName, name, procedure string, request proto.Message, o resource.Options,
	stage func(k resource.Kind, name string, o resource.Options) (*pb.ResourceResult, error),
) (result *pb.ResourceResult, _ error) {
	k, err := apikind.Parse(kindName)
	if err != nil {
		return nil, err
	}
	name = resourceName(k, name)
	o.By, o.DryRun, o.Authorize = authenticatedName(b.ctx), b.dryRun, b.user.checkSettings
	describe := func(r *audit.Record) {
		if r.Object = k.Ref(name); k.GetScoped() {
			r.Service = name
			r.Owner, _ = policyOwner(b.Store.At(b.ctx, nil), b.Store, name) // without it, fewer users may read the record
		}
	}
	err = b.change(k.Ref(name), procedure, request, describe, func() error {
		_, resources, err := b.open(b.ctx, kindName, name, (*pb.KindRule).GetWrite)
		if err == nil {
			result, err = stage(resources, name, o)
		}
		return err
	})
	return result, err
}

func (b *batch) applyResource(r *pb.Resource, o resource.Options) (*pb.ResourceResult, error) {
	k, spec := apikind.SpecOf(r)
	o.Version = r.Version
	commits := b.Store.Staged(b.ctx)
	result, err := b.changeResource(k.GetName(), r.GetName(), fairleadv1connect.ResourceServiceApplyResourcesProcedure, r, o,
		func(k resource.Kind, name string, o resource.Options) (*pb.ResourceResult, error) {
			return k.Apply(b.ctx, name, spec, o)
		})
	if err == nil && commits != b.Store.Staged(b.ctx) {
		b.written = append(b.written, result)
	}
	return result, err
}

func (b *batch) deleteResource(req *pb.DeleteResourceRequest) (*pb.ResourceResult, error) {
	return b.deleteWith(req, resource.Options{})
}

func (b *batch) deleteWith(req *pb.DeleteResourceRequest, o resource.Options) (*pb.ResourceResult, error) {
	o.Version, o.Force, o.Orphan = req.Version, req.GetForce(), req.GetOrphan()
	return b.changeResource(req.GetKind(), req.GetName(), fairleadv1connect.ResourceServiceDeleteResourceProcedure, req, o,
		func(k resource.Kind, name string, o resource.Options) (*pb.ResourceResult, error) {
			result, err := k.Delete(b.ctx, name, o)
			if errors.Is(err, errcode.NotFound) {
				if orphaned, err := b.dropOrphanedRoute(b.ctx, req.GetKind(), name); orphaned {
					return &pb.ResourceResult{Kind: req.GetKind(), Name: name, Action: pb.ResourceResult_ACTION_DELETED}, err
				}
			}
			return result, err
		})
}

// apply stages a whole request: secrets, the resources that workloads may need, workloads, and the rest.
func (b *batch) apply(req *pb.ApplyResourcesRequest) (*pb.ApplyResourcesResponse, error) {
	if req.GetInspectImages() {
		return b.inspectImages(req)
	}
	declared, err := declaredIn(req)
	if err != nil {
		return nil, err
	}
	out := &pb.ApplyResourcesResponse{}
	if req.GetPreview() != nil {
		record, err := b.claimPreview(req)
		if err != nil {
			return nil, err
		}
		out.Preview = previewProto(record)
	}
	if out.Results, err = b.applySecrets(req); err != nil {
		return nil, err
	}
	applyAll := func(k *apikind.Kind, listingDeployed bool) error {
		for _, r := range req.GetResources() {
			if kind, _ := apikind.SpecOf(r); kind != k || listsDeployed(r) != listingDeployed {
				continue
			}
			result, err := b.applyResource(r, resource.Options{
				Force: req.GetForce(), Merge: req.GetMerge(), Exact: req.GetExact(), Fields: req.GetFields(), Set: req.GetSet(),
				Opens: slices.Contains(req.GetOpenedServices(), r.GetName()), Lifted: liftedRestrictions,
			})
			if out.Results = append(out.Results, result); err != nil {
				return err
			}
			if k.GetName() == "Service" && !declared[resource.WorkloadMember+"/"+r.GetName()] {
				b.noteOmittedTemplate(req.GetSet(), result)
			}
		}
		return nil
	}
	first := apikind.For(&pb.DefaultRuntimeSpec{}) // new workloads inherit it
	err = applyAll(first, false)
	for _, k := range apikind.All() {
		if k == apikind.For(&pb.ServiceSettings{}) && err == nil {
			// A service must list its deployment as a source before that can join its others.
			if err = applyAll(k, true); err == nil {
				err = b.writer.Release(b.ctx, applicationsIn(req), b.mayDeploy, func() error { return b.applyWorkloads(req, out) })
			}
		}
		if err == nil && k != first {
			err = applyAll(k, false)
		}
		if err != nil {
			return nil, err
		}
	}
	for i, d := range out.GetDeploys() { // the settings decide this too
		d.Url, d.Access = b.access.lookup(b.ctx, req.GetDeploys()[i].GetService())
	}
	deferred, err := resource.CancelPrunes(b.ctx, b.Store, req.GetSet(), req.GetPruneToken())
	if err != nil || !req.GetPrune() {
		return out, err
	}
	obsolete, err := b.obsolete(req.GetSet(), declared)
	switch {
	case err != nil:
		return nil, err
	case req.GetDeferPrune():
		out.PruneToken, err = b.deferPrune(req.GetSet(), obsolete)
		return out, err
	case req.GetPruneToken() != "" && deferred == nil:
		return nil, errcode.New(errcode.Conflict, "apply the newest manifests with --prune",
			"nothing was pruned, because the set has been applied again").WithReason(apikind.ReasonSetReapplied)
	case deferred != nil:
		obsolete = slices.DeleteFunc(obsolete, func(r *pb.ResourceResult) bool { return !slices.Contains(deferred.Obsolete, resultKey(r)) })
	}
	pruned, err := b.prune(obsolete, len(declared) == 0, req.GetForce())
	out.Results = append(out.Results, pruned...)
	return out, err
}

func resultKey(r *pb.ResourceResult) string { return r.GetKind() + "/" + r.GetName() }

// deferPrune records what a later request may prune, and returns the token for it.
func (b *batch) deferPrune(set string, obsolete []*pb.ResourceResult) (token string, _ error) {
	if len(obsolete) == 0 {
		return "", nil
	}
	token, tx := rand.Text(), records.Tx{Transaction: store.Transaction{Essential: true}}
	records.Put(&tx, resource.KindDeferredPrune, token, 0, resource.DeferredPrune{Set: set, Obsolete: wire.MapSlice(obsolete, resultKey)})
	return token, tx.Commit(b.ctx, b.Store)
}

// noteOmittedTemplate warns if the set deployed a service whose manifest now has only settings.
func (b *batch) noteOmittedTemplate(set string, r *pb.ResourceResult) {
	if owner, _, _, _ := records.Get(b.ctx, b.Store, resource.KindMember, resource.WorkloadMember+"/"+r.GetName()); resource.InSet(owner, set) {
		r.Notes = append(r.Notes, wire.ConditionProto(alert.New("TemplateOmitted",
			"Its manifest no longer has a template, so its revisions keep running. To stop them, run `fairlead delete {service}`.", r.GetName())))
	}
}

// declaredIn returns KIND/NAME for everything that a request declares, or an error if one appears twice.
func declaredIn(req *pb.ApplyResourcesRequest) (map[string]bool, error) {
	for _, r := range req.GetResources() {
		if k, _ := apikind.SpecOf(r); k == nil {
			return nil, errcode.New(errcode.Invalid, "set one of the fields of spec", "the resource %.80q has no kind", r.GetName())
		}
	}
	declared := map[string]bool{}
	for _, key := range apikind.Declared(req) {
		if declared[key] {
			return nil, errcode.New(errcode.Invalid, "", "%.160s is declared twice", key)
		}
		declared[key] = true
	}
	for _, key := range req.GetKeep() {
		declared[key] = true
	}
	return declared, nil
}

func noDetails(*audit.Record) {}

func (b *batch) applySecrets(req *pb.ApplyResourcesRequest) (results []*pb.ResourceResult, _ error) {
	for _, name := range req.GetKeptSecrets() {
		err := b.user.check(b.ctx, rbac.ListSecrets, name)
		if err == nil {
			_, err = b.Secrets.Get(b.ctx, name)
		}
		if errors.Is(err, errcode.NotFound) {
			err = errcode.New(errcode.Invalid, "set the variables that its manifest names, or first run: fairlead secret set "+name,
				"secret %s is declared without its values, and does not exist", name)
		}
		if err == nil && b.user.check(b.ctx, rbac.WriteSecrets, name) == nil { // who may prune it is a write
			err = b.join(resource.SecretMember, name, req.GetSet(), false)
		}
		if err != nil {
			return nil, err
		}
	}
	for _, s := range req.GetSecrets() {
		result := &pb.ResourceResult{Kind: resource.SecretMember, Name: s.GetName(), Action: pb.ResourceResult_ACTION_UPDATED}
		err := b.change("secret/"+s.GetName(), fairleadv1connect.SecretAPIServiceSetSecretProcedure, s, noDetails, func() error {
			_, absent := b.Secrets.Get(b.ctx, s.GetName())
			resp, err := (&secretAPI{b.deps}).setSecret(b.ctx, s, len(req.GetDeploys())+len(req.GetJobs()) > 0)
			if resp.GetUnchanged() {
				result.Action = pb.ResourceResult_ACTION_UNCHANGED
			} else if errors.Is(absent, errcode.NotFound) {
				result.Action = pb.ResourceResult_ACTION_CREATED
			} else if err == nil {
				err = checkPreviewMayChange(req, s.GetName())
			}
			return cmp.Or(err, b.join(resource.SecretMember, s.GetName(), req.GetSet(), errors.Is(absent, errcode.NotFound)))
		})
		if results = append(results, result); err != nil {
			return nil, err
		}
	}
	return results, nil
}

func (b *batch) applyWorkloads(req *pb.ApplyResourcesRequest, out *pb.ApplyResourcesResponse) error {
	request := func(name string, generation int32) desired.Request {
		return desired.Request{Service: name, Author: authorOf(b.ctx), ExpectedGeneration: generation, Batch: true, DryRun: b.dryRun}
	}
	declared := slices.Concat(req.GetKeptSecrets(), wire.MapSlice(req.GetSecrets(), (*pb.SetSecretRequest).GetName))
	for _, j := range req.GetJobs() {
		err := b.change("job "+j.GetJob(), fairleadv1connect.JobAPIServiceDeployJobProcedure, j, noDetails, func() error {
			spec := workloadpb.JobSpecFromProto(j.GetSpec())
			if err := b.checkJobSecrets(b.ctx, j.GetJob(), spec.Template, declared...); err != nil && !req.GetForce() {
				return err
			}
			if err := b.writer.OwnVolumes(b.ctx, j.GetJob(), spec.Template, req.GetForce()); err != nil {
				return err
			}
			_, changed, err := b.writer.DeployJob(b.ctx, request(j.GetJob(), j.GetExpectedGeneration()), spec)
			if b.templates = append(b.templates, spec.Template); err != nil {
				return err
			}
			if !b.dryRun {
				out.Jobs = append(out.Jobs, &pb.DeployJobResponse{Unchanged: !changed})
			}
			return b.join(resource.WorkloadMember, j.GetJob(), req.GetSet(), j.GetExpectedGeneration() == 0)
		})
		if err != nil {
			return err
		}
	}
	for _, d := range req.GetDeploys() {
		err := b.change("service "+d.GetService(), fairleadv1connect.ServiceAPIServiceDeployProcedure, d, noDetails, func() error {
			if err := cmp.Or(b.checkVolumesKept(d), b.checkUnforcedDeploy(b.ctx, d, declared...)); err != nil && !req.GetForce() {
				return err
			}
			template := templatepb.TemplateFromProto(d.GetTemplate())
			if err := b.writer.OwnVolumes(b.ctx, d.GetService(), template, req.GetForce()); err != nil {
				return err
			}
			resp, err := b.services.deploy(b.ctx, request(d.GetService(), d.GetExpectedGeneration()), d)
			if out.Deploys, b.templates = append(out.Deploys, resp), append(b.templates, template); err != nil {
				return err
			}
			return b.join(resource.WorkloadMember, d.GetService(), req.GetSet(), d.GetExpectedGeneration() == 0)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkVolumesKept refuses to mount a new, empty volume in place of one that the service writes to, as a renaming would.
func (b *batch) checkVolumesKept(req *pb.DeployRequest) error {
	current, _, _, _ := records.Get(b.ctx, b.Store, service.KindDesired, req.GetService()) // the deploy reports an error
	for _, next := range templatepb.TemplateFromProto(req.GetTemplate()).AllVolumes() {
		for _, old := range current.Template.AllVolumes() {
			if current.Deleted || old.ReadOnly || old.Path != next.Path || slices.Contains(current.Template.VolumeNames(), next.Name) {
				continue
			}
			was, _, _, _ := records.Get(b.ctx, b.Store, service.KindVolume, old.Name)
			if _, _, exists, _ := records.Get(b.ctx, b.Store, service.KindVolume, next.Name); was.Managed && !exists {
				return errcode.New(errcode.Conflict, "keep the name, or first copy the data with `fairlead volume export` and `import`; "+
					"to start empty, add --force", "the new volume %s would replace %s at %s", next.Name, old.Name, old.Path).WithReason("VolumeReplaced")
			}
		}
	}
	return nil
}

// join records the set that may prune a workload or secret.
func (b *batch) join(kind, name, set string, created bool) error {
	var tx records.Tx
	current, version, _, err := records.Get(b.ctx, b.Store, resource.KindMember, kind+"/"+name)
	if _, owned := b.clusterOwner(b.ctx, current); owned && !created { // declaring a secret without its values does not take it over
		return nil
	}
	if next := resource.NextSet(current, set, created); next != current {
		tx.Essential = true
		records.Put(&tx, resource.KindMember, kind+"/"+name, version, next)
	}
	return cmp.Or(records.IgnoreCorrupt(err), tx.Commit(b.ctx, b.Store))
}

// obsolete returns what a set has created and no longer declares, in the order in which to delete it.
func (b *batch) obsolete(set string, declared map[string]bool) (out []*pb.ResourceResult, _ error) {
	members, _, err := b.Store.List(b.ctx, store.Query{Kind: resource.KindMember.Name})
	add := func(kind, name string) {
		// A service's manifest may have gained or lost its template.
		isService := kind == resource.WorkloadMember || kind == "Service"
		if !declared[kind+"/"+name] && !(isService && (declared["Service/"+name] || declared[resource.WorkloadMember+"/"+name])) {
			out = append(out, &pb.ResourceResult{Kind: kind, Name: name})
		}
	}
	addMembers := func(kind string) {
		for _, d := range members {
			owner, _ := resource.KindMember.Decode(d.Body)
			if name, ok := strings.CutPrefix(d.Name, kind+"/"); ok && resource.InSet(owner, set) {
				add(kind, name)
			}
		}
	}
	for _, k := range slices.Backward(apikind.All()) {
		if k.GetName() == "Service" {
			addMembers(resource.WorkloadMember)
		}
		if resources := b.registry.Kind(k); resources != nil && err == nil {
			var names []string
			names, err = resources.Members(b.ctx, set)
			for _, name := range names {
				add(k.GetName(), name)
			}
		}
	}
	addMembers(resource.SecretMember)
	return out, err
}

// prune deletes the obsolete objects of a set. Unless force is set, it loses no data, and refuses an empty set.
func (b *batch) prune(obsolete []*pb.ResourceResult, emptySet, force bool) (results []*pb.ResourceResult, _ error) {
	var names, withData []string
	for _, r := range obsolete {
		hasData, err := b.pruneOne(r, force)
		switch code := errcode.CodeOf(err); {
		case code == errcode.NotFound: // it went with something else
			continue
		case code == errcode.Conflict && (r.Kind == resource.SecretMember || r.Kind == "Queue") && !errcode.HasReason(err, taskqueue.ReasonQueueNotEmpty):
			r.Action, r.Notes = pb.ResourceResult_ACTION_KEPT, conditionsProto(alert.List{alert.New("InUse", "{error}. Prune again later.", err)})
		case code == errcode.Forbidden: // anyone can name any set, so this must neither block it nor reveal the name
			note := alert.New("NotPermitted", "The set has an object of this kind that {user} may not delete.", b.user.name)
			results = append(results, &pb.ResourceResult{Kind: r.Kind, Action: pb.ResourceResult_ACTION_KEPT, Notes: conditionsProto(alert.List{note})})
			continue
		case !force && strings.Contains(errcode.HintOf(err), "--force"):
			hint := fmt.Sprintf("to prune it anyway, add --yes; for other options, first run `fairlead delete %s/%s`", strings.ToLower(r.Kind), r.Name)
			return nil, errcode.New(code, hint, "cannot prune %w", err).WithReason(errcode.ReasonOf(err))
		case err != nil:
			return nil, fmt.Errorf("cannot prune %w", err)
		case hasData:
			withData = append(withData, strings.ToLower(r.Kind)+" "+r.Name)
		}
		results, names = append(results, r), append(names, strings.ToLower(r.Kind)+" "+r.Name)
	}
	const hint = "nothing was changed; to delete them, add --yes"
	switch {
	case force || len(names) == 0:
	case emptySet:
		return nil, errcode.New(errcode.Invalid, hint, "there are no manifests, so pruning would delete %s", strings.Join(names, ", "))
	case len(withData) > 0:
		return nil, errcode.New(errcode.Invalid, hint, "pruning would delete %s; that loses the values or unfinished runs, or leaves the volumes unused, of %s",
			strings.Join(names, ", "), strings.Join(withData, ", "))
	}
	return results, nil
}

// dropFailover removes the failover of a service that is pruned, if a set of manifests created its settings.
// They would otherwise outlive the service, and belong to no set.
func (b *batch) dropFailover(name string) error {
	r, err := b.registry.Kind(apikind.For(&pb.ServiceSettings{})).Get(b.ctx, name, false)
	if errors.Is(err, errcode.NotFound) { // a pool has no settings
		return nil
	}
	if p := r.GetService().GetPolicy(); p.GetFailover() != nil && r.GetSet() != "" {
		p.Failover = nil
		_, err = b.applyResource(r, resource.Options{Force: true})
	}
	return err
}

// pruneOne stages the deletion that r names, and completes r. hasData is set for a secret, a workload
// that writes to a volume, and a job with unfinished runs.
func (b *batch) pruneOne(r *pb.ResourceResult, force bool) (hasData bool, err error) {
	writes := func(t workload.Template) bool {
		if names := t.VolumeNames(); len(names) > 0 {
			r.Notes = append(r.Notes, conditionsProto(alert.List{alert.New("VolumesKept", "The data in its volumes is kept: {volumes}.", names)})...)
		}
		return slices.ContainsFunc(t.AllVolumes(), func(v workload.VolumeMount) bool { return !v.ReadOnly })
	}
	switch r.Action = pb.ResourceResult_ACTION_DELETING; r.Kind {
	case resource.SecretMember:
		req := &pb.DeleteSecretRequest{Name: r.Name}
		r.Action = pb.ResourceResult_ACTION_DELETED
		return true, b.change("secret/"+r.Name, fairleadv1connect.SecretAPIServiceDeleteSecretProcedure, req, noDetails, func() error {
			_, err := b.Secrets.Delete(b.ctx, r.Name)
			return err
		})
	case resource.WorkloadMember:
		if j, _, isJob, err := records.Get(b.ctx, b.Store, job.KindJob, r.Name); err != nil || isJob {
			if err != nil || j.Deleted {
				return false, cmp.Or[error](err, errcode.NotFound)
			}
			runs, err := b.Jobs.ListRuns(b.ctx, r.Name)
			if err != nil {
				return false, err
			}
			req := &pb.DeleteJobRequest{Job: r.Name}
			hasData = writes(j.Spec.Template) || slices.ContainsFunc(runs, jobcontroller.RunStatus.Open)
			return hasData, b.change("job "+r.Name, fairleadv1connect.JobAPIServiceDeleteJobProcedure, req, noDetails, func() error {
				return b.Jobs.Delete(b.ctx, r.Name, authorOf(b.ctx))
			})
		}
		d, _, err := b.state.Desired(b.ctx, r.Name)
		if err != nil || d.Deleted {
			return false, cmp.Or[error](err, errcode.NotFound)
		}
		if err := b.dropFailover(r.Name); err != nil {
			return false, err
		}
		if !ownership.Outlives(b.ctx, b.Store, r.Name) {
			r.Notes = conditionsProto(b.endingProtection(b.ctx, r.Name))
		}
		req := &pb.DeleteServiceRequest{Service: r.Name, Force: force}
		return writes(d.Template), b.change("service "+r.Name, fairleadv1connect.ServiceAPIServiceDeleteServiceProcedure, req, noDetails, func() error {
			_, err := b.services.DeleteService(b.ctx, req)
			return err
		})
	}
	result, err := b.deleteWith(&pb.DeleteResourceRequest{Kind: r.Kind, Name: r.Name, Force: force}, resource.Options{Lifted: liftedByDeletion})
	r.Action, r.Notes = result.GetAction(), result.GetNotes()
	return false, err
}

// listsDeployed reports whether r is the settings of a service that lists its deployment as a source.
func listsDeployed(r *pb.Resource) bool {
	return sourcelist.FromProto(r.GetService()).Has(policy.DeployedSource)
}
