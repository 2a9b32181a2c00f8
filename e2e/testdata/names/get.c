// Prints the response to an HTTP request to the host in the first argument.
#include <netdb.h>
#include <stdio.h>
#include <unistd.h>

int main(int argc, char **argv) {
	struct addrinfo *a, hints = {.ai_socktype = SOCK_STREAM};
	int err = getaddrinfo(argv[1], "80", &hints, &a);
	if (err) {
		printf("%s\n", err == EAI_NONAME ? "no such name" : gai_strerror(err));
		return 0;
	}
	int fd = socket(a->ai_family, a->ai_socktype, 0);
	if (connect(fd, a->ai_addr, a->ai_addrlen)) {
		perror("connect");
		return 1;
	}
	dprintf(fd, "GET / HTTP/1.0\r\nHost: %s\r\n\r\n", argv[1]);
	char buf[4096];
	for (ssize_t n; (n = read(fd, buf, sizeof buf)) > 0;) fwrite(buf, 1, n, stdout);
}
