package rescue

import "testing"

func TestPathOf_OmitsIdentifiers(t *testing.T) {
	for path, want := range map[string]Path{
		"/":                             "GET /",
		"/cart/":                        "GET /cart",
		"/api/v2/orders/1234":           "GET /api/v2/orders/*",
		"/a/b/c/d/e/f":                  "GET /a/b/c/d/*",
		"/reset/QmFzZVNpeHRZZmxpcA":     "GET /reset/*",
		"/users/ann@example.com/orders": "GET /users/*/orders",
		"/shop.v1.CartService/AddItem":  "GET /shop.v1.CartService/AddItem",
		"/\x1b[2J\u202e":                "GET /*",
	} {
		if got := PathOf("GET", path); got != want {
			t.Errorf("%q is %q, want %q", path, got, want)
		}
	}
	if got := PathOf("SECRET-123", "/"); got != "* /" {
		t.Errorf("an unknown method is %q", got)
	}
}

func TestIsHashedAsset(t *testing.T) {
	for path, want := range map[string]bool{
		"/assets/index-BvX3k_9a.js":              true,
		"/assets/index-Dq-wZkLm.css":             true,
		"/static/js/main.3f2a1b4c.js":            true,
		"/static/js/787.12345678.chunk.js":       true,
		"/static/js/main.3f2a1b4c.js.map":        true,
		"/static/app.1a2b3c4d5e6f.css":           true,
		"/chunk-5QJ7XWZN.js":                     true,
		"/31d6cfe0d16ae931b73c.woff2":            true,
		"/_next/static/kX9abc/_buildManifest.js": true,
		"/assets/logo-9f86d081884c7d659a2f.png":  true,
		"/app.js":                                false,
		"/jquery-3.7.1.min.js":                   false,
		"/js/admin-settings.js":                  false,
		"/js/user-Settings.js":                   false,
		"/js/old-userList.js":                    false,
		"/img/photo-20240101.jpg":                false,
		"/img/banner01.png":                      false,
		"/reports/salaries-3f2a1b4c.pdf":         false,
		"/orders/3f2a1b4c3f2a1b4c":               false,
		"/uploads/3f2a1b4c3f2a1b4c/private.jpeg": false,
	} {
		if got := IsHashedAsset("GET", path); got != want {
			t.Errorf("%s: got %v", path, got)
		}
	}
	if IsHashedAsset("POST", "/main.3f2a1b4c.js") {
		t.Error("a POST reads no file")
	}
}
