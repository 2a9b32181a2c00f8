package api

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var (
	payDeployer    = rbac.Grant{Role: rbac.Deployer, Services: []string{"pay-*", "report"}}
	searchDeployer = rbac.Grant{Role: rbac.Deployer, Owners: []string{"search"}}
)

func asUser(ctx context.Context, grants ...rbac.Grant) context.Context {
	return identity.ContextWithPeer(ctx, identity.Peer{ID: identity.ID{Role: identity.User, Name: "bob"}, User: &identity.UserInfo{Grants: grants}})
}

func (w *fixture) setOwner(name, owner string) {
	p := policy.DefaultPolicy()
	p.Owner = owner
	w.put(policy.Kind.Name, name, p)
}

func TestAuthorize_UserCannotReachOtherObjects(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.configure(func(c *Config) { c.Region = "eu" })
	shared := workload.Template{
		Secrets: []workload.SecretRef{{Name: "db", Key: "user"}}, Queue: "orders",
		Container: workload.Container{Image: "app", PullSecret: "registry"}, Volumes: []workload.VolumeMount{{Name: "media", ReadOnly: true}, {Name: "uploads"}},
	}
	w.put(service.KindDesired.Name, "pay-api", service.Desired{Generation: 3, Attachments: shared.Attachments()})
	w.put(service.KindDesired.Name, "pay-old", service.Desired{Generation: 3, Attachments: shared.Attachments(), Deleted: true})
	w.put(service.KindDesired.Name, "pay-rolled-back", service.Desired{Generation: 3, Template: shared})
	w.put(service.KindHostName.Name, "*.shop.example.com", service.HostNameClaim{Service: "web"})
	w.put(service.KindHostName.Name, "pay.shop.example.com", service.HostNameClaim{Service: "pay-api"})
	for name, user := range map[string]string{"pay-api-00001": "root", "pay-api-00002": ""} {
		w.put(service.KindRevision.Name, name, service.Revision{Service: "pay-api", Name: name, Template: workload.Template{User: user}})
	}
	// Of what its revisions use, this service has kept only one key of the secret.
	kept := workload.Template{Secrets: shared.Secrets}
	w.put(service.KindDesired.Name, "pay-cut", service.Desired{Generation: 5, Attachments: kept.Attachments()})
	w.put(service.KindCatalog.Name, "pay-cut", service.Catalog{Latest: "pay-cut-volume"})
	for name, template := range map[string]workload.Template{
		"pay-cut-kept": kept, "pay-cut-own": {Queue: "pay-q"}, "pay-cut-queue": {Queue: "orders"}, "pay-cut-volume": {Volumes: shared.Volumes},
		"pay-cut-key": {Secrets: []workload.SecretRef{{Name: "db", Key: "password"}}}, "pay-cut-app": {Application: "shop"},
	} {
		w.put(service.KindRevision.Name, name, service.Revision{Service: "pay-cut", Name: name, Template: template})
	}
	for name, stage := range map[string]job.Stage{"pay-detaching": job.StageFailed, "pay-detached": job.InEffect} {
		w.put(job.KindJob.Name, name, job.Job{Deployment: job.Deployment{Stage: stage, Earlier: []job.EarlierTemplate{{Template: shared}}}})
	}
	w.put(job.KindJob.Name, "pay-attached", job.Job{Spec: job.Spec{Template: shared}})
	w.put(job.KindJob.Name, "pay-root", job.Job{Spec: job.Spec{Template: workload.Template{User: "root"}}})
	w.put(service.KindHostName.Name, "login.corp.example.com", service.HostNameClaim{Service: "web"})
	w.put(service.KindHostName.Name, "old.bank.example.com", service.HostNameClaim{Service: "pay-api"})
	w.put(service.KindDesired.Name, "pay-local", service.Desired{Generation: 1, Template: workload.Template{Container: workload.Container{Image: "localhost:5000/a"}}})
	bankDeployer := rbac.Grant{Role: rbac.Deployer, Services: []string{"bank-*"}, Domains: []string{"bank.example.com"}}
	if err := errors.Join(
		w.set("bank", &fairleadv1.UserSpec{Grants: users.GrantsProto(rbac.Grants{bankDeployer})}),
		w.set("pods", &fairleadv1.BindingSpec{
			Account:  &fairleadv1.BindingSpec_AwsRole{AwsRole: "arn:aws:iam::123456789012:role/pods"},
			Identity: &fairleadv1.BindingSpec_Service{Service: "pay-pods"},
		}),
		w.set("pay-exposed", &fairleadv1.ServiceSettings{Exposure: &fairleadv1.Exposure{}}),
		w.set("pay-static", &fairleadv1.ServiceSettings{Endpoints: oneEndpoint}),
		w.set("pay-corrupt", &fairleadv1.ServiceSettings{Endpoints: oneEndpoint}),
		w.set("index", &fairleadv1.ServiceSettings{}),
	); err != nil {
		t.Fatal(err)
	}
	w.put(service.KindRevision.Name, "pay-can-00001", service.Revision{Service: "pay-can", Name: "pay-can-00001", Template: workload.Template{User: "root"}})
	w.put(service.KindCatalog.Name, "pay-can", service.Catalog{Rollout: service.Rollout{Phase: service.PhaseProgressing, Baseline: "pay-can-00001"}})
	w.put(service.KindCatalog.Name, "pay-api", service.Catalog{Latest: "pay-api-00001"})
	// Each of these serves as root. The first three have given that account up.
	for name, user := range map[string]string{"pay-starting": "", "pay-failed": "", "pay-retried": "", "pay-as-root": "root"} {
		w.put(service.KindDesired.Name, name, service.Desired{Generation: 3, Template: workload.Template{User: user}})
		w.put(service.KindRevision.Name, name+"-00001", service.Revision{Service: name, Name: name + "-00001", Template: workload.Template{User: "root"}})
		w.put(service.KindCatalog.Name, name, service.Catalog{Traffic: []service.TrafficShare{{Revision: name + "-00001", Percent: 100}}})
	}
	for name, generation := range map[string]int32{"pay-failed": 3, "pay-retried": 2} {
		w.put(service.KindSaga.Name, name+".deploy", saga.Record{Owner: name, Kind: service.WorkDeploy, Generation: generation, State: saga.Failed, Code: service.FailureCrashLoop})
	}
	w.put(ownership.ContractKind, "pay-corrupt", "corrupt")
	w.setSource("pay-pod", ownership.Orchestrator)
	w.setSource("web", ownership.Host)
	w.setSource("pay-here", ownership.Lease)
	w.put(policy.Kind.Name, "pay-remote", map[string]any{"failover": policy.Failover{Regions: []string{"us"}}})
	w.setOwner("index", "search")
	w.put(policy.Kind.Name, "web", map[string]any{"aliases": []string{"web.books.cluster.local"}})
	w.put(policy.Kind.Name, "pay-api", map[string]any{"aliases": []string{"pay.books.cluster.local", "alias.shop.example.com"}})

	const allowed, denied = true, false
	deploy := func(name, generation, template string) string {
		return `{"service": "` + name + `", "expectedGeneration": ` + generation + `, "template": ` + template + `}`
	}
	settings := func(name, spec string) string {
		return `{"resources": [{"name": "` + name + `", "service": ` + spec + `}]}`
	}
	for _, tc := range []struct {
		grant           rbac.Grant
		method, request string
		want            bool
	}{
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"secrets": [{"name": "pay-key"}], "queue": "pay-q"}`), allowed},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"secrets": [{"name": "db", "key": "user"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"secrets": [{"name": "configmap.pay-key"}]}`), allowed},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"secrets": [{"name": "configmap.db"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"container": {"image": "a", "pullSecret": "registry"}}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"container": {"image": "a"}, "volumes": [{"name": "media"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-pods", "0", `{}`), denied},
		{payDeployer, "DeployJob", `{"job": "pay-pods"}`, denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"queue": "orders"}`), denied},
		{payDeployer, "DeployJob", `{"job": "pay-job", "spec": {"template": {"secrets": [{"name": "db"}]}}}`, denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"secrets": [{"name": "pay-key"}]}]}`), allowed},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"secrets": [{"name": "db"}]}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"container": {"pullSecret": "registry"}}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"container": {"image": "localhost:5000/a"}}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"volumes": [{"name": "db"}]}]}`), denied},

		// A deploy may keep what an administrator attached, but not extend it.
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"secrets": [{"name": "db", "key": "user", "env": "U"}], "queue": "orders"}`), allowed},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"container": {"image": "b", "pullSecret": "registry"}, "volumes": [{"name": "media", "readOnly": true}]}`), allowed},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"container": {"image": "b"}, "volumes": [{"name": "uploads"}]}`), allowed},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"container": {"image": "b"}, "volumes": [{"name": "uploads", "shared": true}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"secrets": [{"name": "db", "key": "password"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"secrets": [{"name": "db", "allKeys": true}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"secrets": [{"name": "registry"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"container": {"image": "b"}, "volumes": [{"name": "media"}]}`), denied},
		{payDeployer, "Deploy", deploy("pay-api", "4", `{"queue": "orders"}`), denied},
		{payDeployer, "Deploy", deploy("pay-old", "0", `{"queue": "orders"}`), denied},
		{payDeployer, "Deploy", deploy("pay-rolled-back", "3", `{"queue": "orders"}`), denied},

		// Volumes.
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"volumes": [{"name": "pay-data"}, {"name": "gs:pay-media"}]}`), allowed},
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"sidecars": [{"volumes": [{"name": "media"}]}]}`), denied},
		{payDeployer, "ExportVolume", `{"volume": "pay-data"}`, allowed},
		{payDeployer, "ExportVolume", `{"volume": "media"}`, denied},
		{payDeployer, "ImportVolume", `{"volume": "media"}`, denied},
		{payDeployer, "DeleteVolume", `{"volume": "media"}`, denied},
		{rbac.Grant{Role: rbac.Viewer}, "ExportVolume", `{"volume": "media"}`, denied},

		// Aliases.
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["Web.books.cluster.local."]}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["web.books.cluster.local/api"]}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["*.books.cluster.local"]}`, denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"exposure": {"hostNames": ["web.books.cluster.local"]}}`), denied},
		{payDeployer, "Deploy", `{"service": "pay-api", "hostNames": ["pay.books.cluster.local"]}`, allowed},
		{payDeployer, "Deploy", `{"service": "pay-api", "hostNames": ["alias.shop.example.com"]}`, denied},

		// Host names under another service's wildcard.
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["Login.shop.example.com."]}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["*.eu.shop.example.com"]}`, denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"exposure": {"hostNames": ["a.b.shop.example.com"]}}`), denied},
		{payDeployer, "Deploy", `{"service": "pay-api", "hostNames": ["pay.shop.example.com", "shop.example.com"]}`, allowed},

		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["*.corp.example.com"]}`, denied},

		// Domains.
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["www.bank.example.com"]}`, denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"exposure": {"hostNames": ["bank.example.com"]}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"exposure": {"hostNames": ["www.example.org"]}}`), allowed},
		{payDeployer, "Deploy", `{"service": "pay-new", "hostNames": ["*.example.com"]}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-api", "hostNames": ["old.bank.example.com", "mybank.example.com"]}`, allowed},
		{bankDeployer, "Deploy", `{"service": "bank-web", "hostNames": ["bank.example.com", "*.eu.bank.example.com", "a.bank-web.localhost"]}`, allowed},
		{bankDeployer, "Deploy", `{"service": "bank-web", "hostNames": ["www.example.org"]}`, denied},
		{rbac.Grant{Role: rbac.Deployer}, "Deploy", `{"service": "web", "hostNames": ["www.bank.example.com"]}`, allowed},

		// Registries on the machine itself.
		{payDeployer, "Deploy", deploy("pay-new", "0", `{"container": {"image": "127.0.0.1:22/a"}}`), denied},
		{payDeployer, "DeployJob", `{"job": "pay-job", "spec": {"template": {"container": {"image": "localhost:22/a", "digest": "x"}}}}`, denied},
		{payDeployer, "ApplyResources", `{"inspectImages": true, "deploys": [` + deploy("pay-new", "0", `{"container": {"image": "127.0.0.1:22/a"}}`) + `]}`, denied},
		{payDeployer, "ApplyResources", `{"inspectImages": true, "deploys": [` + deploy("pay-new", "0", `{"container": {"image": "a", "pullSecret": "registry"}}`) + `]}`, denied},
		{payDeployer, "Deploy", deploy("pay-local", "1", `{"container": {"image": "localhost:5000/a:v2"}}`), allowed},
		{payDeployer, "Deploy", deploy("pay-local", "1", `{"container": {"image": "localhost:5001/a"}}`), denied},
		{rbac.Grant{Role: rbac.Operator}, "Deploy", deploy("pay-new", "0", `{"container": {"image": "127.0.0.1:5000/a"}}`), allowed},

		// No command brings back what an administrator has detached.
		{payDeployer, "RollbackService", `{"service": "pay-cut"}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "dryRun": true}`, allowed},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "expectedRevision": "pay-cut-kept"}`, allowed},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "expectedRevision": "pay-cut-queue"}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "to": "pay-cut-own"}`, allowed},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "to": "pay-cut-key"}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-cut", "to": "pay-cut-app"}`, denied},
		{rbac.Grant{Role: rbac.Deployer}, "RollbackService", `{"service": "pay-cut"}`, allowed},
		{payDeployer, "SetTraffic", `{"service": "pay-cut", "traffic": [{"revision": "pay-cut-volume"}]}`, denied},
		{payDeployer, "SetTraffic", `{"service": "pay-cut", "tags": {"old": "pay-cut-key"}}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-cut", "expectedGeneration": 5, "traffic": [{"revision": "pay-cut-volume"}]}`, denied},
		{payDeployer, "Deploy", deploy("pay-cut", "5", `{}`), allowed},
		{payDeployer, "AbortService", `{"service": "pay-cut"}`, denied},
		{payDeployer, "RunJob", `{"job": "pay-detaching"}`, denied},
		{payDeployer, "RunJob", `{"job": "pay-detached"}`, allowed},
		{payDeployer, "RunJob", `{"job": "pay-attached"}`, allowed},

		// Consul tags, which proxies read as routes.
		{payDeployer, "ApplyResources", settings("pay-here", `{"consulTags": ["traefik.enable=true"]}`), denied},
		{rbac.Grant{Role: rbac.Deployer}, "ApplyResources", settings("pay-here", `{"consulTags": ["traefik.enable=true"]}`), allowed},
		{payDeployer, "Register", `{"service": "pay-here", "tags": ["traefik.enable=true"]}`, denied},
		{payDeployer, "Register", `{"service": "pay-here"}`, allowed},

		// Accounts on the host.
		{rbac.Grant{Role: rbac.Operator}, "Deploy", deploy("pay-api", "3", `{"user": "root"}`), denied},
		{rbac.Grant{Role: rbac.Admin}, "Deploy", deploy("pay-api", "3", `{"user": "root"}`), allowed},
		{payDeployer, "Deploy", deploy("pay-api", "3", `{"user": "1000", "container": {"image": "a"}}`), allowed},
		{payDeployer, "DeployJob", `{"job": "pay-job", "spec": {"template": {"user": "postgres"}}}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-api"}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-api", "to": "pay-api-00001"}`, denied},
		{payDeployer, "RollbackService", `{"service": "pay-api", "to": "pay-api-00002"}`, allowed},
		{payDeployer, "SetTraffic", `{"service": "pay-api", "traffic": [{"revision": "pay-api-00001"}]}`, denied},
		{payDeployer, "SetTraffic", `{"service": "pay-api", "tags": {"old": "pay-api-00001"}}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-api", "traffic": [{"revision": "pay-api-00001"}]}`, denied},
		{payDeployer, "AbortService", `{"service": "pay-api"}`, denied},
		{payDeployer, "AbortService", `{"service": "pay-can"}`, denied},
		{payDeployer, "Deploy", `{"service": "pay-can"}`, denied},
		{payDeployer, "Deploy", deploy("pay-starting", "3", `{}`), denied},
		{payDeployer, "PauseService", `{"service": "pay-starting"}`, denied},
		{payDeployer, "Deploy", deploy("pay-retried", "3", `{}`), denied},
		{payDeployer, "Deploy", deploy("pay-failed", "3", `{}`), allowed},
		{payDeployer, "Deploy", deploy("pay-as-root", "3", `{}`), allowed},
		{payDeployer, "AbortService", `{"service": "pay-local"}`, allowed},
		{payDeployer, "RunJob", `{"job": "pay-root"}`, allowed},
		{payDeployer, "RunJob", `{"job": "pay-root", "env": {"BASH_ENV": "/tmp/x"}}`, denied},

		// Runs and their queues belong to their job.
		{payDeployer, "CancelRun", `{"run": "report-00001"}`, allowed},
		{payDeployer, "CancelRun", `{"run": "report-20260102t030405"}`, allowed},
		{payDeployer, "CancelRun", `{"run": "report-daily"}`, denied},
		{payDeployer, "CancelRun", `{"run": "pay-00001"}`, denied}, // a run of the job "pay"
		{payDeployer, "GetResource", `{"kind": "queue", "name": "report/shared"}`, allowed},
		{payDeployer, "GetResource", `{"kind": "queue", "name": "pay/pay-00001"}`, denied},

		// Owners.
		{searchDeployer, "RestartService", `{"service": "index"}`, allowed},
		{searchDeployer, "RestartService", `{"service": "web"}`, denied},
		{searchDeployer, "RestartService", `{}`, denied},
		{searchDeployer, "Deploy", deploy("new", "0", `{}`), denied},
		{searchDeployer, "Deploy", deploy("index", "0", `{}`), denied}, // only its policy is left
		{searchDeployer, "ApplyResources", settings("index", `{"policy": {"owner": "search", "zonePolicy": "any"}}`), allowed},
		{searchDeployer, "ApplyResources", settings("index", `{"policy": {}}`), denied},
		{searchDeployer, "ApplyResources", settings("index", `{"policy": {"owner": "other"}}`), denied},
		{searchDeployer, "DeleteResource", `{"kind": "service", "name": "index", "force": true}`, denied},
		{searchDeployer, "ApplyResources", settings("web", `{"policy": {"owner": "search"}}`), denied},
		{searchDeployer, "ApplyResources", settings("new", `{"policy": {"owner": "search"}}`), denied},

		// Names that have no service.
		{payDeployer, "ApplyResources", settings("pay-new", `{"policy": {"failover": {"regions": ["us"]}}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"policy": {"failover": {"regions": ["us"]}}}`), allowed},
		{rbac.Grant{Role: rbac.Operator}, "ApplyResources", settings("pay-new", `{"policy": {"failover": {"regions": ["us"]}}}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-new", `{"health": {"ramp": 120}}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-new", `{"exposure": {}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"exposure": {}}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-exposed", `{}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-remote", `{}`), denied},
		{payDeployer, "ApplyResources", settings("pay-remote", `{"exposure": {}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-remote", `{"health": {"ramp": 120}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-remote", `{"policy": {"allowedCallers": ["*"]}}`), denied},
		{payDeployer, "ApplyResources", settings("pay-remote", `{"disruptionBudget": {}}`), denied},
		{payDeployer, "DeleteResource", `{"kind": "service", "name": "pay-remote", "force": true}`, denied},
		{payDeployer, "DeleteService", `{"service": "pay-remote"}`, denied},
		{payDeployer, "Deploy", deploy("pay-remote", "0", `{}`), allowed},
		{payDeployer, "GetResource", `{"kind": "service", "name": "pay-remote"}`, allowed},

		// Where instances come from.
		{payDeployer, "ApplyResources", settings("pay-new", `{"endpoints": [{"address": "b.example:443"}]}`), denied},
		{rbac.Grant{Role: rbac.Operator}, "ApplyResources", settings("pay-new", `{"endpoints": [{"address": "b.example:443"}]}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-static", `{"endpoints": [{"address": "b.example:443"}]}`), denied},
		{payDeployer, "ApplyResources", settings("pay-static", `{}`), denied},
		{payDeployer, "ApplyResources", settings("pay-static", `{"sources": [{"name": "a", "static": {"endpoints": [{"address": "a.example:443"}]}}]}`), allowed},
		{payDeployer, "ApplyResources", settings("pay-static", `{"sources": [{"name": "a", "static": {"endpoints": [{"address": "b.example:443"}]}}]}`), denied},
		{payDeployer, "ApplyResources", settings("pay-here", `{"aliases": ["db.corp.example.com"]}`), denied},
		{payDeployer, "ApplyResources", settings("pay-static", `{"endpoints": [{"address": "a.example:443"}], "health": {"ramp": 120}}`), allowed},
		{payDeployer, "DeleteResource", `{"kind": "service", "name": "pay-static", "force": true}`, denied},
		{payDeployer, "DeleteResource", `{"kind": "service", "name": "pay-corrupt", "force": true}`, denied},
		{rbac.Grant{Role: rbac.Operator}, "DeleteResource", `{"kind": "service", "name": "pay-static", "force": true}`, allowed},
		{rbac.Grant{Role: rbac.Operator}, "ApplyResources", settings("pay-new", `{"sources": [{"name": "k8s"}]}`), denied},
		{rbac.Grant{Role: rbac.Operator}, "DeleteResource", `{"kind": "service", "name": "pay-pod", "force": true}`, denied},

		{searchDeployer, "WatchDeployment", `{"service": "web"}`, denied},
		{searchDeployer, "WatchDeployment", `{"service": "deleted"}`, allowed},
	} {
		rule, request := parseRequest(t, tc.method, tc.request)
		ctx := asUser(w.ctx, tc.grant)
		err := w.api.deps.authorizer.permissions(ctx).authorize(ctx, rule, request)
		switch m := request.(type) { // these are authorized as they are handled
		case *fairleadv1.GetResourceRequest:
			_, _, err = w.api.resources.open(ctx, m.Kind, m.Name, (*fairleadv1.KindRule).GetRead)
		case *fairleadv1.ApplyResourcesRequest:
			m.DryRun = true
			_, err = w.api.resources.ApplyResources(ctx, m)
		case *fairleadv1.DeleteResourceRequest:
			m.DryRun = true
			_, err = w.api.resources.DeleteResource(ctx, m)
		}
		if tc.want && err != nil || !tc.want && !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
			t.Errorf("%s: %s %s: error %v, want allowed = %v", tc.grant, tc.method, tc.request, err, tc.want)
		}
	}
}

// parseRequest returns the rule of the named method and its request, which is given as JSON.
func parseRequest(t *testing.T, method, text string) (rpcauth.MethodRule, any) {
	t.Helper()
	for _, api := range []string{"ServiceAPI", "JobAPI", "VolumeAPI", "Resource", "Registry"} {
		if rule, ok := rpcauth.RuleFor("fairlead.v1." + api + "Service/" + method); ok {
			messageType, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("fairlead.v1." + method + "Request"))
			if err != nil {
				t.Fatal(err)
			}
			request := messageType.New().Interface()
			if err := protojson.Unmarshal([]byte(text), request); err != nil {
				t.Fatal(err)
			}
			return rule, request
		}
	}
	t.Fatalf("%s has no rule", method)
	return rpcauth.MethodRule{}, nil
}

func TestDeploy_RecordsAttachmentsAndDropsFormerOwner(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.setOwner("index", "search") // left behind by a deleted service
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "index", Template: &fairleadv1.Template{
		Command: []string{"sleep"}, Secrets: []*fairleadv1.SecretRef{{Name: "db", Env: "DB", Optional: true}},
	}})
	ctx := asUser(w.ctx, searchDeployer)
	if allowed, err := w.api.deps.authorizer.permissions(ctx).allows(ctx, rbac.ReadServices, "index"); allowed || err != nil {
		t.Errorf("access of the former owner: %v, %v", allowed, err)
	}
	if d, _, err := w.api.deps.state.Desired(w.ctx, "index"); err != nil || len(d.Attachments) != 1 {
		t.Errorf("attachments: %v, %v", d.Attachments, err)
	}
}

func TestDeploy_DoesNotSilentlyGiveATeamWhatWasDetached(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	secret := []workload.SecretRef{{Name: "db", Env: "DB", Optional: true}}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "pay-api", Template: &fairleadv1.Template{Command: []string{"sleep"}}})
	w.put(service.KindRevision.Name, "pay-api-00001", service.Revision{Service: "pay-api", Name: "pay-api-00001", Template: workload.Template{Secrets: secret}})
	w.put(service.KindCatalog.Name, "pay-api", service.Catalog{Traffic: []service.TrafficShare{{Revision: "pay-api-00001", Percent: 100}}})
	request := &fairleadv1.DeployRequest{Service: "pay-api", ExpectedGeneration: 1, Template: &fairleadv1.Template{
		Command: []string{"sleep"}, Secrets: []*fairleadv1.SecretRef{{Name: "db", Env: "DB", Optional: true}},
	}}
	if err := w.api.deps.checkUnforcedDeploy(w.ctx, request); err != nil {
		t.Errorf("without a team: %v", err)
	}
	if err := w.set("pay", &fairleadv1.UserSpec{Grants: users.GrantsProto(rbac.Grants{payDeployer})}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.services.Deploy(w.ctx, request); !errcode.HasReason(err, "Reattached") {
		t.Errorf("with a team: %v", err)
	}
	if _, err := (&serviceAPI{deps: w.api.deps}).Deploy(asUser(w.ctx, payDeployer), &fairleadv1.DeployRequest{
		Service: "pay-api", ExpectedGeneration: 1, Template: &fairleadv1.Template{Command: []string{"env"}},
	}); err != nil {
		t.Fatal(err)
	}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "pay-api", ExpectedGeneration: 2, Template: &fairleadv1.Template{Command: []string{"true"}}})
	if err := w.set("pay", &fairleadv1.UserSpec{Grants: users.GrantsProto(rbac.Grants{{Role: rbac.Viewer}})}); err != nil {
		t.Fatal(err)
	}
	request.ExpectedGeneration = 3
	if _, err := w.services.Deploy(w.ctx, request); !errcode.HasReason(err, "Reattached") {
		t.Errorf("with a team that has lost its role: %v", err)
	}
	request.Force = true
	if resp, err := w.services.Deploy(w.ctx, request); err != nil || !strings.Contains(resp.GetMessage(), "secret db") {
		t.Errorf("with force: %q, %v; want a warning", resp.GetMessage(), err)
	}
}

func TestDeploy_DoesNotLoseVariablesToAnAbandonedRelease(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	set := func(key string) {
		if _, _, err := w.config.Secrets.Set(w.ctx, "", "web.env", workload.SecretValues{key: []byte("x")}, service.Author{}); err != nil {
			t.Fatal(err)
		}
	}
	request := &fairleadv1.DeployRequest{Service: "web", Template: &fairleadv1.Template{
		Command: []string{"sleep"}, Secrets: []*fairleadv1.SecretRef{{Name: "web.env", AllKeys: true, ResolvedVersion: 1}},
	}}
	set("OLD")
	w.mustDeploy(request)
	set("NEW")
	check := func(when, want string) {
		t.Helper()
		if err := w.api.deps.checkUnforcedDeploy(w.ctx, request); errcode.ReasonOf(err) != want {
			t.Errorf("%s: %v, want the reason %q", when, err, want)
		}
	}
	check("after setting the secret", "")
	w.put(service.KindRevision.Name, "web-00002", service.Revision{Service: "web", Name: "web-00002", Template: workload.Template{
		Secrets: []workload.SecretRef{{Name: "web.env", AllKeys: true, ResolvedVersion: 2}},
	}})
	check("after a failed release", "SecretAbandoned")
	if err := w.api.deps.checkUnforcedDeploy(w.ctx, request, "web.env"); err != nil {
		t.Errorf("with a manifest that sets the secret: %v", err)
	}
	for rolledBack, want := range map[bool]string{false: "", true: "SecretAbandoned"} {
		w.put(job.KindJob.Name, "nightly", job.Job{Deployment: job.Deployment{Release: service.Release{Rollback: rolledBack}}})
		if err := w.api.deps.checkJobSecrets(w.ctx, "nightly", templatepb.TemplateFromProto(request.Template)); errcode.ReasonOf(err) != want {
			t.Errorf("a job, rolled back = %t: %v, want the reason %q", rolledBack, err, want)
		}
	}
	request.Template.Secrets[0].ResolvedVersion = 0
	check("with --secret-env", "")
}

func TestDeployJob_EndsATeamsAccess(t *testing.T) {
	t.Parallel()
	// The team may use pay-key anyway, so its removal ends nothing.
	for name, shared := range map[string]bool{"db": true, "pay-key": false} {
		w := newFixture(t, memory.Open(memory.Options{}))
		if err := w.set("pay", &fairleadv1.UserSpec{Grants: users.GrantsProto(rbac.Grants{payDeployer})}); err != nil {
			t.Fatal(err)
		}
		spec := job.Spec{RunOnDeploy: true, Template: workload.Template{Command: []string{"true"}}}
		old := spec
		old.Template.Secrets = []workload.SecretRef{{Name: name, Env: "DB", Optional: true}}
		w.put(job.KindJob.Name, "pay-job", job.Job{Name: "pay-job", Generation: 1, Spec: old})
		w.setSource("pay-job", ownership.Job)
		remove := func(phase job.Phase) error {
			r := job.Run{Job: "pay-job", Name: "pay-job-00001", Spec: old, Phase: phase}
			w.put(job.KindRun.Name, r.Key(), r)
			_, _, err := w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: "pay-job", ExpectedGeneration: 1}, spec)
			return err
		}
		err := remove(job.Pending)
		if errcode.HasReason(err, "AttachmentInUse") != shared {
			t.Errorf("%s, with a waiting run: %v", name, err)
		} else if shared {
			err = remove(job.Finished)
		}
		j, _, _, _ := records.Get(w.ctx, w.st, job.KindJob, "pay-job")
		if kept := len(j.EffectiveSpec().Template.Secrets) > 0; err != nil || kept == shared {
			t.Errorf("%s: error %v, and new runs have it = %t", name, err, kept)
		}
	}
}

func TestDeployJob_FindsTheRunOfAFormerUserAfterARollback(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	spec := job.Spec{Template: workload.Template{Command: []string{"true"}}}
	if _, _, err := w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: "pay-job"}, spec); err != nil {
		t.Fatal(err)
	}
	r := job.Run{Job: "pay-job", Name: "pay-job-00001", Phase: job.Pending}
	r.Spec.Template.Secrets = []workload.SecretRef{{Name: "db"}}
	for tenant, want := range map[string]string{"": "", "deleted": "AttachmentInUse"} {
		r.Tenant = tenant
		w.put(job.KindRun.Name, r.Key(), r)
		if _, _, err := w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: "pay-job", ExpectedGeneration: 1}, spec); errcode.ReasonOf(err) != want {
			t.Errorf("with a run of %q: %v, want the reason %q", tenant, err, want)
		}
	}
}

func TestDeployJob_RefusesTheNameOfARun(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	spec := job.Spec{Template: workload.Template{Command: []string{"true"}}}
	for name, want := range map[string]string{"dev-00002": "", "dev-20260102t030405": "", "dev-2": ownership.Job} {
		_, _, err := w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: name}, spec)
		if source, _ := ownership.Owner(w.ctx, w.api.deps.authorizer.store, name); (errcode.CodeOf(err) == errcode.Invalid) != (want == "") || source != want {
			t.Errorf("%s: error %v, and the name belongs to %q", name, err, source)
		}
	}
}

func TestAuthorize_ListsAreFiltered(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, name := range []string{"index", "pay-api", "pay-web", "web"} {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: name})
		w.put("secret", name, secret.Secret{Name: name, Versions: []secret.Version{{Number: 1}}})
	}
	w.put("secret", "configmap.index", secret.Secret{Name: "configmap.index", Versions: []secret.Version{{Number: 1}}})
	w.setOwner("index", "search")
	w.setOwner("web", "frontend")
	names := regexp.MustCompile(`"(?:service|name|reason)": ?"([^"]*)"`)
	for _, tc := range []struct {
		grants     rbac.Grants
		path, want string
	}{
		{rbac.Grants{payDeployer}, fairleadv1connect.ServiceAPIServiceListServicesProcedure, "pay-api pay-web"},
		{rbac.Grants{searchDeployer}, fairleadv1connect.ServiceAPIServiceListServicesProcedure, "index"},
		{rbac.Grants{payDeployer, searchDeployer}, fairleadv1connect.SecretAPIServiceListSecretsProcedure, "configmap.index index pay-api pay-web"},
		{rbac.Grants{{Role: rbac.Viewer}}, fairleadv1connect.SecretAPIServiceListSecretsProcedure, "configmap.index index pay-api pay-web web"},
		{rbac.Grants{payDeployer}, fairleadv1connect.AdminAPIServiceGetInfoProcedure, ""},
		{rbac.Grants{{Role: rbac.Viewer}}, fairleadv1connect.AdminAPIServiceGetInfoProcedure, "StoreFull"},
	} {
		req := httptest.NewRequestWithContext(asUser(w.ctx, tc.grants...), http.MethodPost, tc.path, strings.NewReader("{}"))
		req.Header.Set("Content-Type", "application/json")
		resp := httptest.NewRecorder()
		w.ServeHTTP(resp, req)
		var got []string
		for _, match := range names.FindAllStringSubmatch(resp.Body.String(), -1) {
			if match[1] == "StoreFull" || match[1] == strings.ToLower(match[1]) { // not the reasons of services
				got = append(got, match[1])
			}
		}
		if resp.Code != http.StatusOK || strings.Join(got, " ") != tc.want {
			t.Errorf("%s: %s: status %d and %q, want %q", tc.grants, tc.path, resp.Code, got, tc.want)
		}
	}
}

func TestAuthorize_ScopeAppliesToLeasesAndSuggestions(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.configure(func(c *Config) { c.Registry = &fakeRegistry{} })
	ctx := asUser(w.ctx, payDeployer)
	for name, allowed := range map[string]bool{"pay-api": true, "web": false} {
		_, err := w.api.Registry.RenewLease(ctx, &fairleadv1.RenewLeaseRequest{Instance: name})
		if errcode.HasReason(err, errcode.ReasonPermissionDenied) == allowed {
			t.Errorf("renewing a lease of %s: %v, want allowed = %t", name, err, allowed)
		}
	}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "reports"})
	if _, _, err := w.api.deps.state.Desired(ctx, "report"); strings.Contains(errcode.HintOf(err), "reports") {
		t.Errorf("the hint names a service outside the scope: %s", errcode.HintOf(err))
	}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "payroll", HostNames: []string{"staff.example.com"}})
	p := authorizer{store: w.api.deps.Store}.permissions(ctx)
	if err := p.checkHostNames(ctx, "pay-api", []string{"staff.example.com"}); !errcode.HasReason(err, errcode.ReasonPermissionDenied) ||
		strings.Contains(err.Error(), "payroll") {
		t.Errorf("taking the host name of a service outside the scope: %v", err)
	}
}

// logStream is a request for the logs of the service "index".
type logStream struct{ connect.StreamingHandlerConn }

func (logStream) Spec() connect.Spec {
	return connect.Spec{Procedure: fairleadv1connect.ServiceAPIServiceStreamLogsProcedure}
}

func (logStream) Receive(m any) error {
	m.(*fairleadv1.StreamLogsRequest).Service = "index"
	return nil
}

func (logStream) Send(any) error { return nil }

func TestAuthorize_StreamEndsWhenOwnerChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, ctx: t.Context(), st: tabletest.Open(t, memory.Open(memory.Options{}))}
		defer w.st.Close()
		w.setOwner("index", "search")
		err := authorizer{store: w.st}.WrapStreamingHandler(func(_ context.Context, conn connect.StreamingHandlerConn) error {
			err := conn.Receive(&fairleadv1.StreamLogsRequest{})
			time.Sleep(time.Minute)
			if err := errors.Join(err, conn.Send(nil)); err != nil {
				t.Fatal(err)
			}
			w.setOwner("index", "frontend")
			time.Sleep(time.Second)
			return conn.Send(nil)
		})(asUser(w.ctx, searchDeployer), logStream{})
		if !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
			t.Errorf("Send after the owner changed: %v", err)
		}
	})
}
