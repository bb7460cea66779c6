// The ORM that the argument names. Each has the same calls, and `db` is the ORM or a transaction.
import { load, mode, serve, url } from "./requests.mjs";

function knex() {
  const root = load("knex")({ client: "pg", connection: url });
  return {
    root,
    transaction: (work) => root.transaction(work),
    get: (db, id) => db("items").where({ id }).first(),
    list: (ids) => root("items").whereIn("id", ids).orderBy("id"),
    join: (time) => root("items").join("owners", "owners.id", "owner_id").where("added", ">", time).orderBy("items.id"),
    rename: (db, name) => db("items").where({ id: 1 }).update({ name }),
  };
}

function drizzle() {
  const { eq, gt, inArray } = load("drizzle-orm");
  const { integer, numeric, pgTable, text, timestamp } = load("drizzle-orm/pg-core");
  const root = load("drizzle-orm/node-postgres").drizzle(url);
  const owners = pgTable("owners", { id: integer(), name: text() });
  const columns = { id: integer(), name: text(), owner_id: integer(), price: numeric() };
  const items = pgTable("items", { ...columns, added: timestamp({ withTimezone: true }) });
  const select = (db) => db.select().from(items).orderBy(items.id);
  return {
    root,
    transaction: (work) => root.transaction(work),
    get: (db, id) => select(db).where(eq(items.id, id)),
    list: (ids) => select(root).where(inArray(items.id, ids)),
    join: (time) => select(root).innerJoin(owners, eq(owners.id, items.owner_id)).where(gt(items.added, time)),
    rename: (db, name) => db.update(items).set({ name }).where(eq(items.id, 1)),
  };
}

async function typeorm() {
  const { DataSource, EntitySchema, In, MoreThan } = load("typeorm");
  const columns = { id: { type: "int", primary: true }, name: { type: "text" } };
  const Owner = new EntitySchema({ name: "owners", columns });
  const Item = new EntitySchema({
    name: "items",
    columns: { ...columns, price: { type: "numeric" }, added: { type: "timestamptz" } },
    relations: { owner: { type: "many-to-one", target: "owners", joinColumn: { name: "owner_id" } } },
  });
  const root = (await new DataSource({ type: "postgres", url, entities: [Owner, Item] }).initialize()).manager;
  const order = { id: "ASC" };
  return {
    root,
    transaction: (work) => root.transaction(work),
    get: (db, id) => db.findOneBy(Item, { id }),
    list: (ids) => root.find(Item, { where: { id: In(ids) }, order }),
    join: (time) => root.find(Item, { where: { added: MoreThan(time) }, relations: { owner: true }, order }),
    rename: (db, name) => db.save(Item, { id: 1, name }),
  };
}

function sequelize() {
  const { DataTypes, Op, Sequelize } = load("sequelize");
  const orm = new Sequelize(url, { logging: false, define: { timestamps: false } });
  const Owner = orm.define("owner", { name: DataTypes.TEXT });
  const Item = orm.define("item", { name: DataTypes.TEXT, price: DataTypes.DECIMAL, added: DataTypes.DATE });
  Item.belongsTo(Owner, { foreignKey: "owner_id" });
  const options = { raw: true, order: ["id"] };
  return {
    root: null,
    transaction: (work) => orm.transaction(work),
    get: (transaction, id) => Item.findByPk(id, { raw: true, transaction }),
    list: (id) => Item.findAll({ ...options, where: { id } }),
    join: (time) => Item.findAll({ ...options, where: { added: { [Op.gt]: time } }, include: Owner }),
    rename: (transaction, name) => Item.update({ name }, { where: { id: 1 }, transaction }),
  };
}

function prisma() {
  const adapter = new (load("@prisma/adapter-pg").PrismaPg)({ connectionString: url });
  const root = new (load("@prisma/client").PrismaClient)({ adapter });
  const orderBy = { id: "asc" };
  return {
    root,
    transaction: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 60_000 }),
    get: (db, id) => db.items.findUnique({ where: { id } }),
    list: (ids) => root.items.findMany({ where: { id: { in: ids } }, orderBy }),
    join: (gt) => root.owners.findMany({ where: { items: { some: { added: { gt } } } }, orderBy }),
    rename: (db, name) => db.items.update({ where: { id: 1 }, data: { name } }),
  };
}

const orm = await { knex, drizzle, typeorm, sequelize, prisma }[mode]();

async function renameGetRollback(name) {
  const rollback = new Error("rolls the transaction back");
  let item;
  try {
    await orm.transaction(async (db) => {
      await orm.rename(db, name);
      item = await orm.get(db, 1);
      throw rollback;
    });
  } catch (error) {
    if (error !== rollback) throw error;
  }
  return item;
}

await serve({
  get: (id) => orm.get(orm.root, Number(id)),
  list: (...ids) => orm.list(ids.map(Number)),
  join: (time) => orm.join(new Date(time)),
  "get-in-transaction": (id) => orm.transaction(async (db) => await orm.get(db, Number(id))),
  rename: (name) => orm.transaction(async (db) => void (await orm.rename(db, name))),
  "rename-get-rollback": renameGetRollback,
});
