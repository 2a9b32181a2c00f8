package workload

import (
	"fmt"
	"strings"
	"testing"
)

func TestExpandSecrets(t *testing.T) {
	stored := map[string]SecretValues{
		"line":   {"k": []byte("url\r\n")},
		"pem":    {"k": []byte("a\nb\n")},
		"binary": {"k": []byte("\x00\n")},
		"many":   {"A": []byte("1"), "PLAIN": []byte("2"), "PORT": []byte("3")},
	}
	for _, c := range []struct {
		refs []SecretRef
		want string // variables and files, or empty for an error
	}{
		{[]SecretRef{{Name: "line", Env: "A"}}, `map["A":"url"] map[]`},
		{[]SecretRef{{Name: "pem", Env: "A"}}, `map["A":"a\nb\n"] map[]`},
		{[]SecretRef{{Name: "binary", Path: "./f"}}, `map[] map["f":"\x00\n"]`},
		{[]SecretRef{{Name: "line", Path: "d", AllKeys: true}}, `map[] map["d/k":"url\r\n"]`},
		{[]SecretRef{{Name: "line", Env: "DB_", AllKeys: true}}, `map["DB_k":"url"] map[]`},
		{[]SecretRef{{Name: "line", Env: "A"}, {Name: "many", AllKeys: true}}, `map["A":"url"] map[]`},
		{[]SecretRef{{Name: "binary", Env: "A"}}, ""},
		{[]SecretRef{{Name: "many", Env: "A"}}, ""},
		{[]SecretRef{{Name: "line", Path: "f"}, {Name: "line", Path: "f/g"}}, ""},
	} {
		for i := range c.refs {
			c.refs[i].ResolvedVersion = 1
		}
		template := Template{Env: map[string]string{"PLAIN": ""}, Secrets: c.refs}
		s, err := template.ExpandSecrets(func(sel SecretSelector) (SecretValues, error) { return stored[sel.Name], nil })
		got := ""
		if err == nil {
			got = fmt.Sprintf("%q %q", s.Env, s.Files)
		}
		if got != c.want {
			t.Errorf("%+v: got %s, %v; want %s", c.refs, got, err, c.want)
		}
	}
}

func TestValidate_SecretsAndSource(t *testing.T) {
	for name, spoil := range map[string]func(*Template){
		"reserved variable":  func(t *Template) { t.Secrets[0].Env = "PORT" },
		"plain variable":     func(t *Template) { t.Env = map[string]string{"DB": ""} },
		"duplicate variable": func(t *Template) { t.Secrets[1] = t.Secrets[0] },
		"invalid key":        func(t *Template) { t.Secrets[0].Key = ".." },
		"absolute file":      func(t *Template) { t.Secrets[1].Path = "/etc/db" },
		"escaping file":      func(t *Template) { t.Secrets[1].Path = "../db" },
		"absolute directory": func(t *Template) { t.Dir = "/srv" },
		"escaping command":   func(t *Template) { t.Dir = "" },
		"invalid digest":     func(t *Template) { t.Source = "." },
	} {
		template := Template{
			Source: "sha256:" + strings.Repeat("0", 64), Dir: "app", Command: []string{"../run.sh"},
			Secrets: []SecretRef{{Name: "db", Env: "DB"}, {Name: "db", Path: "./db"}},
		}
		if err := template.Validate(); err != nil {
			t.Fatal(err)
		}
		if spoil(&template); template.Validate() == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}
