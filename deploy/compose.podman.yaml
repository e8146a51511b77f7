# For Podman, in addition to compose.yaml. The chat's nginx.conf names the DNS server of Docker, so nginx gets a copy with
# the container's own.
services:
  balancer:
    command:
      - sh
      - -ec
      - |
        dns=$$(sed -n '/^nameserver [0-9.]*$$/ { s/.* //p; q; }' /etc/resolv.conf)
        sed "s/127.0.0.11/$$dns/" /etc/nginx/conf.d/*.conf > /tmp/servers.conf
        sed 's,/etc/nginx/conf.d/[*].conf,/tmp/servers.conf,' /etc/nginx/nginx.conf > /tmp/nginx.conf
        exec nginx -p /tmp -e stderr -c /tmp/nginx.conf -g 'daemon off;'
