package sourcedir

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const testKey = "-----BEGIN PRIVATE KEY-----\nAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n"

func TestPack_LeavesOutCredentialsUnlessIncluded(t *testing.T) {
	private := tree{
		".env": "A=1", ".env.production": "A=1", "prod.env": "A=1", "deploy.key": "x", "public/.env": "A=1", ".ssh/config": "x",
		"tls.txt": testKey, "account.json": `{"k": "` + strings.ReplaceAll(testKey, "\n", `\n`) + `"}`,
		"secrets/a": "x", "token.txt": "x", "local_settings.py": "x", "app.sqlite3": "x", "dist/.env": "A=1",
		".htpasswd": "x", "credentials.json": "x", "secrets.yaml": "x", "env.production": "A=1",
	}
	public := tree{
		".gitignore": "dist/\n*.js\n/auth\nsecrets/\nlocal_settings.py\n*.sqlite3\nnode_modules\n", IgnoreFile: "!public/**\n!wanted.key\n!.aws/\n",
		"index.html": "x", ".env.example": "A=", "dist/config.json": "x", "dist/password-reset.html": "x", "token.js": "x",
		"auth": "\x7fELF", "node_modules/a/test.key": testKey, "ca.pem": "certificate", "wanted.key": testKey, ".aws/id_rsa": testKey,
	}
	repository := tree{".git": "/", ".gitignore": "token.txt\n"}
	for _, files := range []tree{private, public} {
		for name, content := range files {
			repository["site/"+name] = content
		}
	}
	dir, err := extract(t, pack(t, filepath.Join(repository.write(t), "site")))
	must(t, err)
	for name := range public {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Errorf("%s was left out", name)
		}
	}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, _ fs.DirEntry, err error) error {
		if private[name] != "" {
			t.Errorf("%s was uploaded", name)
		}
		return err
	}))
}

func TestCopiedCredentials(t *testing.T) {
	for _, c := range []struct{ dockerfile, dockerignore, want string }{
		{"COPY . /app", "", ".env web/deploy.key"},
		{"copy --chown=1 \\\n [\"./web/\", \"/app\"]", "", "web/deploy.key"},
		{"COPY . .", ".env\n*.key\n", "web/deploy.key"},
		{"COPY . .", "!.env\r\n**/*.key\r\n", ""},
		{"COPY .env main.go ./\nCOPY --from=build . .", "", ""},
	} {
		dir := tree{
			".gitignore": ".env\ndeploy.key\n", ".env": "A=1", "web/deploy.key": "x", "testdata/committed.key": testKey,
			"Dockerfile": c.dockerfile, ".dockerignore": c.dockerignore,
		}.write(t)
		got, _, err := CopiedCredentials(dir, filepath.Join(dir, "Dockerfile"))
		if err != nil || !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("%q with %q copies %q, %v; want %q", c.dockerfile, c.dockerignore, got, err, c.want)
		}
	}
}
