package promquery

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestQuery(t *testing.T) {
	result := func(kind, value string) string {
		return `{"status":"success","data":{"resultType":"` + kind + `","result":` + value + `}}`
	}
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("t0ken\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		status     int
		body, want string // want is empty for an error
	}{
		"a vector":        {200, result("vector", `[{"value":[1,"0.5"]},{"value":[1,"NaN"]}]`), "[0.5 NaN]"},
		"a scalar":        {200, result("scalar", `[1,"+Inf"]`), "[+Inf]"},
		"no data":         {200, result("vector", `[]`), "[]"},
		"a range":         {200, result("matrix", `[]`), ""},
		"a histogram":     {200, result("vector", `[{"histogram":[1,{}]}]`), ""},
		"a login page":    {200, "<p>private", ""},
		"too much":        {200, result("vector", "["+strings.Repeat(" ", maxResponseBytes)+"]"), ""},
		"labels in error": {422, `{"status":"error","errorType":"execution","error":"duplicate series {customer=private}"}`, ""},
		"a redirect":      {307, "", ""},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/base/api/v1/query" || r.FormValue("query") != "a&b=c" || r.Header.Get("Authorization") != "Bearer t0ken" {
				t.Errorf("%s: unexpected request for %s with %v", name, r.URL, r.Form)
			}
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(tc.status)
			fmt.Fprint(w, tc.body)
		}))
		values, err := Client{URL: server.URL + "/base", TokenFile: token, Log: slog.New(slog.DiscardHandler)}.Query(t.Context(), "a&b=c")
		server.Close()
		switch {
		case tc.want != "" && (err != nil || fmt.Sprint(values) != tc.want):
			t.Errorf("%s: got %v, %v; want %s", name, values, err, tc.want)
		case tc.want == "" && (err == nil || strings.Contains(err.Error(), "private")):
			t.Errorf("%s: got %v, %v; want an error that does not quote the response", name, values, err)
		}
	}
}
