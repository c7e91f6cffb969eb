const { PrismaPg } = require("@prisma/adapter-pg");

// Selects the schema engine in WebAssembly, which connects through node-postgres.
module.exports = {
  experimental: { adapter: true },
  engine: "js",
  schema: "schema.prisma",
  adapter: async () => new PrismaPg({ connectionString: process.env.DATABASE_URL }),
};
