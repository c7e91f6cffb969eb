/*
 * port.h: Postgres's connection to its client. Include it before any other header that includes libpq-be.h.
 */
#ifndef IRONPAGE_PORT_H
#define IRONPAGE_PORT_H

#include "postgres.h"

/*
 * With these, libpq-be.h needs the headers of Kerberos and OpenSSL, which postgresql-server-dev does not install. They only
 * change members of Port that come after those that the extension uses.
 */
#undef ENABLE_GSS
#undef USE_OPENSSL

#include "libpq/libpq-be.h"
#include "libpq/libpq.h"

#endif							/* IRONPAGE_PORT_H */
