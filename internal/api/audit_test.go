package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// sensitiveName matches the names of fields that must have the option debug_redact, unless they are
// listed in notSensitive.
var sensitiveName = regexp.MustCompile(`token|secret|password|jwt|authorization|credential|key|env|header|payload|value|kubeconfig|challenge|annotation|url|verifier`)

var notSensitive = []string{
	"SecretRef.key", "SecretRef.env", "FetchSecretRequest.key", "Container.pull_secret", "ApplyResourcesRequest.kept_secrets", // names
	"PreviewSpec.shared_secrets", "PreviewSpec.shared_values", // names
	"RoutePathMatch.value", "RouteForwardAuth.response_headers", "Toleration.key", "Toleration.value",
	"OIDCProviderStatus.api_url", "ServiceSettingsStatus.url",
	"PublishTasksRequest.idempotency_key", "KubernetesSource.kubeconfig_path", "ECSSource.queue_url", "AutoScalingSource.queue_url",
	"AlertReceiverSpec.runbook_url", "SignalSourcesSpec.public_keys",
	"ApplyResourcesRequest.prune_token",  // only narrows a prune that the caller may make without it
	"google.protobuf.Value.string_value", // a health contract's HTTP failure codes
}

// eachLeaf calls visit once for each string or bytes field below m, with only that field set to text.
func eachLeaf(m protoreflect.Message, text string, visit func(protoreflect.FieldDescriptor)) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		element, set := f, func(v protoreflect.Value) { m.Set(f, v) }
		value := m.NewField(f)
		if f.IsMap() {
			element, value = f.MapValue(), value.Map().NewValue()
			set = func(v protoreflect.Value) { m.Mutable(f).Map().Set(f.MapKey().Default().MapKey(), v) }
		} else if f.IsList() {
			value, set = value.List().NewElement(), m.Mutable(f).List().Append
		}
		switch element.Kind() {
		case protoreflect.MessageKind:
			if name := element.Message().FullName(); name == "google.protobuf.Struct" || name == "google.protobuf.ListValue" {
				continue // these contain Value again, without end
			}
			set(value)
			eachLeaf(value.Message(), text, visit)
		case protoreflect.StringKind:
			set(protoreflect.ValueOfString(text))
			visit(f)
		case protoreflect.BytesKind:
			set(protoreflect.ValueOfBytes([]byte(text)))
			visit(f)
		}
		m.Clear(f)
	}
}

func TestAudit_RequestsDoNotLeakSecrets(t *testing.T) {
	t.Parallel()
	const canary, encoded = "hunter2", "aHVudGVyM"
	checked := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("fairlead.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				method := service.Methods().Get(j)
				if rule, _ := rpcauth.RuleFor(fmt.Sprintf("/%s/%s", service.FullName(), method.Name())); rule.Audit == rpcauth.AuditNone {
					continue
				}
				request := dynamicpb.NewMessage(method.Input())
				eachLeaf(request, canary+strings.Repeat("<", 5000), func(f protoreflect.FieldDescriptor) {
					name, got := strings.TrimPrefix(string(f.FullName()), "fairlead.v1."), audit.Redact(request)
					if len(got) > audit.MaxRequestBytes || !json.Valid(got) || strings.Contains(string(got), encoded) {
						t.Errorf("%s: %s is recorded as %.100s", method.Name(), name, got)
					}
					if sensitiveName.MatchString(string(f.Name())) && !slices.Contains(notSensitive, name) {
						if checked++; strings.Contains(string(got), canary) {
							t.Errorf("%s: %s needs [debug_redact = true], or an entry in notSensitive", method.Name(), name)
						}
					}
				})
			}
		}
		return true
	})
	if checked < 10 {
		t.Errorf("only %d sensitive fields were found", checked)
	}
}

func TestAudit_RecordsCallsAndFiltersByScope(t *testing.T) {
	t.Parallel()
	w := newFixture(t, audit.Store{Store: memory.Open(memory.Options{})})
	w.configure(func(c *Config) { c.Audit = audit.NewRecorder(c.Store, nil) })
	for _, name := range []string{"index", "web", "pay-api", "shop"} {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: name, Instances: 1, Template: &fairleadv1.Template{Command: []string{"app"}, Env: map[string]string{"PW": "hunter2"}}})
	}
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.ServeHTTP(rw, r.WithContext(asUser(r.Context(), rbac.Grant{Role: rbac.Operator, Services: []string{"pay-*"}, Owners: []string{"search"}})))
	}))
	defer server.Close()
	bob := fairleadv1connect.NewServiceAPIServiceClient(server.Client(), server.URL)
	for range 3 {
		_, _ = bob.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "web"})
		_, _ = bob.GetService(w.ctx, &fairleadv1.GetServiceRequest{Service: "web"})
	}
	_, _ = bob.GetService(w.ctx, &fairleadv1.GetServiceRequest{Service: "pay-api"})
	_, _ = bob.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "pay-api", DryRun: true})
	_, _ = bob.RestartService(w.ctx, &fairleadv1.RestartServiceRequest{Service: "pay-old"})
	_, _ = w.admin.CreateToken(w.ctx, &fairleadv1.CreateTokenRequest{Role: "host"})

	w.setOwner("index", "search") // its earlier records may be those of another service with the name
	_, _ = bob.RestartService(w.ctx, &fairleadv1.RestartServiceRequest{Service: "index"})
	_, _ = fairleadv1connect.NewJobAPIServiceClient(server.Client(), server.URL).GetRun(w.ctx, &fairleadv1.GetRunRequest{Run: "pay-00001"})
	list := func(url string) (got []string) {
		client := fairleadv1connect.NewAuditAPIServiceClient(server.Client(), url)
		for req := (&fairleadv1.ListAuditRecordsRequest{Limit: 2}); len(got) == 0 || req.PageToken != ""; {
			page, err := client.ListAuditRecords(w.ctx, req)
			if req.PageToken = page.GetNextPageToken(); err != nil || len(page.GetRecords()) == 0 {
				t.Fatalf("page = %v, %v", page, err)
			}
			for _, r := range page.GetRecords() {
				got = append(got, strings.Join(strings.Fields(fmt.Sprintln(r.Actor, r.Address, r.Action, r.Service, r.Result, r.Reason, r.Committed, r.Count)), " "))
				if r.Action == "Deploy" && !strings.Contains(r.Request, `"env":{"PW":"[redacted]"}`) {
					t.Errorf("request = %s", r.Request)
				}
			}
		}
		return got
	}
	all := []string{
		"user/bob GetRun pay forbidden PermissionDenied false 1",
		"user/bob RestartService index ok true 0",
		"operator/ann local CreateToken ok true 0",
		"user/bob RestartService pay-old not_found false 0",
		"user/bob GetService web forbidden PermissionDenied false 3",
		"user/bob DeleteService web forbidden PermissionDenied false 3",
		"operator/ann local Deploy shop ok true 0",
		"operator/ann local Deploy pay-api ok true 0",
		"operator/ann local Deploy web ok true 0",
		"operator/ann local Deploy index ok true 0",
	}
	if got := list(w.url); !slices.Equal(got, all) {
		t.Errorf("an administrator sees:\n%s", strings.Join(got, "\n"))
	}
	if got := list(server.URL); !slices.Equal(got, []string{all[1], all[3], all[7]}) {
		t.Errorf("a scoped operator sees:\n%s", strings.Join(got, "\n"))
	}
}

func TestAudit_DenialsAreMeaningful(t *testing.T) {
	t.Parallel()
	w := newFixture(t, audit.Store{Store: memory.Open(memory.Options{})})
	w.configure(func(c *Config) { c.Audit = audit.NewRecorder(c.Store, nil) })
	// The CLI reads this before a workload's first deploy.
	resources := fairleadv1connect.NewResourceServiceClient(w.serverFor(payDeployer))
	_, _ = resources.GetResource(w.ctx, &fairleadv1.GetResourceRequest{Kind: "DefaultRuntime", Name: "default"})
	stream, err := fairleadv1connect.NewExecAPIServiceClient(w.serverFor(rbac.Grant{Role: rbac.Viewer})).Exec(w.ctx)
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.Send(&fairleadv1.ExecRequest{Service: "web"})
	_, _ = stream.Receive()
	_ = stream.CloseRequest()
	forward, err := fairleadv1connect.NewServiceAPIServiceClient(w.serverFor(rbac.Grant{Role: rbac.Viewer})).PortForward(w.ctx)
	if err != nil {
		t.Fatal(err)
	}
	_ = forward.Send(&fairleadv1.PortForwardRequest{Service: "db"})
	_, _ = forward.Receive()
	_ = forward.CloseRequest()
	page, err := fairleadv1connect.NewAuditAPIServiceClient(http.DefaultClient, w.url).ListAuditRecords(w.ctx, &fairleadv1.ListAuditRecordsRequest{})
	var got []string
	for _, r := range page.GetRecords() {
		got = append(got, r.GetAction()+" "+r.GetService()+" "+r.GetResult())
	}
	if slices.Sort(got); err != nil || !slices.Equal(got, []string{"Exec web forbidden", "PortForward db forbidden"}) {
		t.Errorf("records = %q, %v; want only the denied sessions, with their services", got, err)
	}
}
