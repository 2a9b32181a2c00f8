// Package conformance runs Gateway API's conformance suite against the cluster in KUBECONFIG. It is a module of its own,
// so that Fairlead does not depend on the suite. `make conformance` starts a cluster with the chart, and runs it there.
package conformance

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	upstream "sigs.k8s.io/gateway-api/conformance"
	"sigs.k8s.io/gateway-api/conformance/utils/kubernetes"
	"sigs.k8s.io/gateway-api/pkg/features"
)

const (
	class = "fairlead"
	page  = "../../../docs/reference/compatibility.md"
)

// meshFeatures adds to the features that the class lists.
var meshFeatures = []features.FeatureName{
	features.SupportMesh, features.SupportMeshHTTPRouteNamedRouteRule, features.SupportMeshHTTPRouteQueryParamMatching,
	features.SupportMeshHTTPRouteRedirectPath, features.SupportMeshHTTPRouteRedirectPort, features.SupportMeshHTTPRouteSchemeRedirect,
	features.SupportMeshHTTPRouteRewritePath, features.SupportMeshHTTPRouteBackendRequestHeaderModification,
}

// exceptions are the cases of those features that cannot pass. The page must explain each.
var exceptions = []string{"MeshGRPCRouteRequestHeaderModifier", "MeshGRPCRouteWeight"}

func TestConformance(t *testing.T) {
	text, err := os.ReadFile(page)
	check(t, err)
	for _, name := range exceptions {
		if !strings.Contains(string(text), "`"+name+"`") {
			t.Errorf("%s does not explain why %s is left out", page, name)
		}
	}
	o := upstream.DefaultOptions(t)
	o.GatewayClassName, o.SkipTests, o.SupportedFeatures = class, append(o.SkipTests, exceptions...), meshFeatures
	o.TimeoutConfig.MaxTimeToConsistency = time.Minute // it only ends a hang
	kubernetes.GWCMustHaveAcceptedConditionTrue(t, o.Client, o.TimeoutConfig, class)
	var accepted v1.GatewayClass
	check(t, o.Client.Get(t.Context(), client.ObjectKey{Name: class}, &accepted))
	for _, f := range accepted.Status.SupportedFeatures {
		o.SupportedFeatures = append(o.SupportedFeatures, features.FeatureName(f.Name))
	}
	o.MeshManifests = "mesh.yaml"
	o.ManifestFS = append(o.ManifestFS, fstest.MapFS{o.MeshManifests: {Data: meshManifests(t)}})
	upstream.RunConformanceWithOptions(t, o)
}

// meshManifests returns the suite's mesh, whose pods opt in to the node proxy as docs/reference/helm.md describes.
func meshManifests(t *testing.T) []byte {
	text, err := upstream.Manifests.ReadFile("mesh/manifests.yaml")
	check(t, err)
	podSpec := regexp.MustCompile(`(?s)kind: Deployment.*?namespace: (\S+).*?\n    spec:\n`)
	return podSpec.ReplaceAll(text, fmt.Append(nil, `${0}      dnsPolicy: None
      dnsConfig:
        nameservers: [198.19.128.53]
        searches: [short.fairlead.internal, ${1}.svc.cluster.local, svc.cluster.local, cluster.local]
        options: [{name: ndots, value: "5"}]
`))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
